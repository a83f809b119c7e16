// The history: what clients asked and were told, as one JSON object per line.

package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"
)

// A kind is what a client asks of a register.
type kind string

const (
	read  kind = "read"
	write kind = "write"
	// Writes if the register holds the expected number.
	compareAndSet kind = "cas"
)

// An outcome is what the client learns.
type outcome string

const (
	done     outcome = "done"
	mismatch outcome = "mismatch"
	// The write may have happened, or may happen later.
	unknown outcome = "unknown"
	// A read without an answer, or a write that certainly did not happen.
	refused outcome = "refused"
	// An answer that the manual does not allow.
	odd outcome = "odd"
)

// A register is a value, or a row of a database. It holds a number, and 0 while it is missing.
type register struct {
	// Empty for a value.
	Database string `json:"database,omitempty"`
	Key      string `json:"key"`
}

func (r register) isRow() bool { return r.Database != "" }

func (r register) String() string {
	if r.isRow() {
		return fmt.Sprintf("row %s of %s", r.Key, r.Database)
	}
	return "value " + r.Key
}

type operation struct {
	register
	Client   int   `json:"client"`
	Kind     kind  `json:"kind"`
	Expected int64 `json:"expected,omitempty"`
	// The number that is written or was read. Apart from 0, no number is written twice.
	Number  int64   `json:"number"`
	Outcome outcome `json:"outcome"`
	// The ETags of a value's condition and answer.
	IfMatch string `json:"if_match,omitempty"`
	ETag    string `json:"etag,omitempty"`
	// The write lost to a concurrent one, whose ETag it was given.
	Superseded bool `json:"superseded,omitempty"`
	// Microseconds since 1970, by a clock that never goes back.
	Began int64  `json:"began"`
	Ended int64  `json:"ended"`
	Error string `json:"error,omitempty"`
}

func readHistory(path string) ([]operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	lines := json.NewDecoder(bufio.NewReader(file))
	lines.DisallowUnknownFields()
	var history []operation
	for {
		var next operation
		if err := lines.Decode(&next); errors.Is(err, io.EOF) {
			return history, nil
		} else if err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", path, len(history)+1, err)
		}
		history = append(history, next)
	}
}

// A recorder appends to a history. Each operation is in the file at once, so others can watch the progress.
type recorder struct {
	lock     sync.Mutex
	lines    *json.Encoder
	failure  error
	started  time.Time
	startsAt int64
}

// All times of the new recorder are after those of the earlier operations.
func newRecorder(to io.Writer, earlier []operation) *recorder {
	r := &recorder{lines: json.NewEncoder(to), started: time.Now(), startsAt: time.Now().UnixMicro()}
	for _, op := range earlier {
		r.startsAt = max(r.startsAt, op.Ended+1)
	}
	return r
}

func (r *recorder) now() int64 { return r.startsAt + time.Since(r.started).Microseconds() }

func (r *recorder) add(op operation) {
	r.lock.Lock()
	defer r.lock.Unlock()
	if r.failure == nil {
		r.failure = r.lines.Encode(op)
	}
}
