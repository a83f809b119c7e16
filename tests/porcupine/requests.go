// Sends an operation to a cluster, and translates the answer as docs/guides/ defines it.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
)

type cluster struct {
	http  *http.Client
	urls  []string
	token string
}

type answer struct {
	// 0 if none came.
	status     int
	wasSent    bool
	etag       string
	body       string
	superseded bool
}

func (c *cluster) ask(method, url, body string, headers map[string]string) answer {
	// Without a way to read the body again, Go's client never repeats a request that has one.
	request, err := http.NewRequest(method, url, io.NopCloser(strings.NewReader(body)))
	if err != nil {
		return answer{body: err.Error()}
	}
	if request.ContentLength = int64(len(body)); body == "" {
		request.Body = nil
	}
	for name, value := range headers {
		request.Header.Set(name, value)
	}
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	response, err := c.http.Do(request)
	if err != nil {
		var cause *net.OpError
		return answer{wasSent: !errors.As(err, &cause) || cause.Op != "dial", body: err.Error()}
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		return answer{wasSent: true, body: err.Error()}
	}
	superseded := response.Header.Get("X-Tako-Superseded") == "true"
	return answer{response.StatusCode, true, response.Header.Get("ETag"), string(content), superseded}
}

// Sets the outcome of a request that did not succeed.
func (op *operation) fail(got answer) {
	op.Error = fmt.Sprintf("%d %.300s", got.status, got.body)
	isPlainWrite := op.Kind == write && !op.isRow()
	switch {
	case got.status != 0 && got.status != http.StatusServiceUnavailable && got.status != http.StatusRequestTimeout:
		op.Outcome = odd
	case op.Kind == read || !got.wasSent:
		op.Outcome = refused
	case got.status == 0 || isPlainWrite || strings.Contains(got.body, "outcome unknown"):
		op.Outcome = unknown
	default:
		op.Outcome = refused
	}
}

// The bytes that go with a number. Some fill several blocks of a disk, so that a torn write shows.
func content(number int64) string {
	text := strconv.FormatInt(number, 10) + ":"
	if number%8 == 0 {
		return strings.Repeat(text, 1+int(number%1000))
	}
	return text
}

func (op *operation) find(found string) {
	digits, _, _ := strings.Cut(found, ":")
	op.Number, _ = strconv.ParseInt(digits, 10, 64)
	if op.Outcome = done; found != content(op.Number) {
		op.Outcome, op.Error = odd, fmt.Sprintf("nobody wrote these %d bytes: %.100q", len(found), found)
	}
}

// A compare-and-set needs the ETag of the number that it expects.
func (c *cluster) onValue(url string, op *operation, etag string) {
	method, body, headers := http.MethodPut, content(op.Number), map[string]string{}
	if op.Kind == read {
		method, body = http.MethodGet, ""
	} else if op.Number == 0 {
		method, body = http.MethodDelete, ""
	}
	if op.Kind == compareAndSet && op.Expected == 0 {
		headers["If-None-Match"] = "*"
	} else if op.Kind == compareAndSet {
		headers["If-Match"], op.IfMatch = etag, etag
	}
	got := c.ask(method, url+"/values/"+op.Key, body, headers)
	switch {
	case op.Kind == read && got.status == http.StatusOK:
		op.find(got.body)
	case op.Kind == read && got.status == http.StatusNotFound:
		op.Outcome = done
	case got.status == http.StatusOK || got.status == http.StatusNoContent:
		op.Outcome = done
	case op.Kind == compareAndSet && got.status == http.StatusPreconditionFailed:
		op.Outcome = mismatch
	default:
		op.fail(got)
	}
	op.ETag, op.Superseded = got.etag, got.superseded
}

const createTable = "CREATE TABLE IF NOT EXISTS registers (key TEXT PRIMARY KEY, content TEXT NOT NULL)"

// Keys and contents have no quotes, so they can stand in the text of a statement.
func selection(key string) string {
	return fmt.Sprintf("coalesce((SELECT content FROM registers WHERE key = '%s'), '%s')", key, content(0))
}

func replacement(op *operation) string {
	return fmt.Sprintf("REPLACE INTO registers SELECT '%s', '%s'", op.Key, content(op.Number))
}

// Runs the operation as one script.
func (c *cluster) onRow(url string, op *operation) {
	script := replacement(op)
	if op.Kind == read {
		script = "SELECT " + selection(op.Key)
	} else if op.Kind == compareAndSet {
		script += fmt.Sprintf(" WHERE %s = '%s'", selection(op.Key), content(op.Expected))
	}
	got := c.ask(http.MethodPost, url+"/sql/"+op.Database, script, nil)
	var result struct {
		Rows    [][1]string
		Changes *int
	}
	isAnswered := got.status == http.StatusOK && json.Unmarshal([]byte(got.body), &result) == nil
	switch {
	case isAnswered && op.Kind == read && len(result.Rows) == 1:
		op.find(result.Rows[0][0])
	case isAnswered && op.Kind != read && result.Changes != nil && *result.Changes == 1:
		op.Outcome = done
	case isAnswered && op.Kind == compareAndSet && result.Changes != nil && *result.Changes == 0:
		op.Outcome = mismatch
	default:
		op.fail(got)
	}
}

// The parts of an answer of Hrana that a transaction needs.
type pipeline struct {
	Baton   *string
	Code    string
	Results []struct {
		Error    struct{ Code string }
		Response struct {
			Result struct{ Rows [][1]struct{ Value string } }
		}
	}
}

// Sends statements on the stream of a baton. If one fails, this sets the outcome and returns nil.
func (c *cluster) execute(url string, op *operation, baton *string, statements ...string) *pipeline {
	var requests []any
	for _, sql := range statements {
		requests = append(requests, map[string]any{"type": "execute", "stmt": map[string]string{"sql": sql}})
	}
	var body bytes.Buffer
	_ = json.NewEncoder(&body).Encode(map[string]any{"baton": baton, "requests": requests})
	got := c.ask(http.MethodPost, url+"/db/"+op.Database+"/v3/pipeline", body.String(), nil)
	var result pipeline
	_ = json.Unmarshal([]byte(got.body), &result)
	for _, statement := range result.Results {
		if result.Code == "" {
			result.Code = statement.Error.Code
		}
	}
	if result.Code == "" && got.status == http.StatusOK && len(result.Results) == len(statements) {
		return &result
	}
	op.fail(got)
	switch result.Code {
	case "SQLITE_BUSY", "TRANSACTION_TIMEOUT", "TRANSACTION_LOST", "STREAM_EXPIRED", "UNAVAILABLE":
		op.Outcome = refused
	case "OUTCOME_UNKNOWN":
		op.Outcome = unknown
	}
	if baton == nil && op.Outcome == unknown {
		op.Outcome = refused
	}
	return nil
}

// Reads a row and replaces it in an open transaction. That is a compare-and-set which must not mismatch.
func (c *cluster) inTransaction(first, second string, op *operation) {
	begun := c.execute(first, op, nil, "BEGIN IMMEDIATE", "SELECT "+selection(op.Key))
	if begun == nil {
		return
	}
	var seen operation
	for _, row := range begun.Results[1].Response.Result.Rows {
		seen.find(row[0].Value)
	}
	if seen.Outcome != done || begun.Baton == nil {
		op.Outcome, op.Error = odd, "the transaction got no row or no baton; "+seen.Error
		return
	}
	op.Expected = seen.Number
	if c.execute(second, op, begun.Baton, replacement(op), "COMMIT") != nil {
		op.Outcome = done
	}
}
