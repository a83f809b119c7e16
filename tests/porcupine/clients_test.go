package main

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// That ETag belongs to another client's number, so a condition on it would succeed against the model.
func TestTheETagOfASupersededWriteIsNoCondition(t *testing.T) {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var requests, conditions atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1) == 200 {
			stop()
		}
		if r.Header.Get("If-Match") != "" {
			conditions.Add(1)
		}
		switch {
		case r.Method == http.MethodGet:
			w.WriteHeader(http.StatusNotFound)
		case r.Header.Get("If-None-Match") != "":
			w.WriteHeader(http.StatusPreconditionFailed)
		default:
			w.Header().Set("ETag", `"winner"`)
			w.Header().Set("X-Tako-Superseded", "true")
			w.WriteHeader(http.StatusNoContent)
		}
	}))
	defer server.Close()
	l := load{cluster: &cluster{http: server.Client(), urls: []string{server.URL}}, recorder: newRecorder(io.Discard, nil)}
	l.work(ctx, 0, rand.New(rand.NewPCG(1, 0)))
	if conditions.Load() != 0 {
		t.Errorf("%d conditions had the winner's ETag", conditions.Load())
	}
}
