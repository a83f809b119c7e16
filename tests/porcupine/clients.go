// The clients: they choose operations, and record them.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	clients = 8
	// Shared registers are used for so long. That keeps Porcupine's search short, and leaves the last writes
	// before each fault in place until the final reads.
	registerLife = 2 * time.Second
	// Each unknown outcome doubles the search at worst, so a client that failed does not hurry.
	pauseAfterFailure = 300 * time.Millisecond
	// Longest time for which an operation is repeated that must succeed.
	insistence = 10 * time.Minute
)

// The last one gets open transactions too. If their node fails, they keep other writers waiting.
var databases = []string{"registers-1", "registers-2", "registers-open"}

type load struct {
	cluster  *cluster
	recorder *recorder
	numbers  atomic.Int64
	// Longest pause before a request.
	think time.Duration
}

// The content of a register that a client saw last.
type memory struct {
	number int64
	etag   string
}

func pick[T any](chance *rand.Rand, from ...T) T { return from[chance.IntN(len(from))] }

// Repeats an attempt, each time at the next URL, until it returns no error.
func (c *cluster) insist(first int, attempt func(url string) error) error {
	for n, began := first, time.Now(); ; n++ {
		err := attempt(c.urls[n%len(c.urls)])
		if err == nil || time.Since(began) > insistence {
			return err
		}
		time.Sleep(pauseAfterFailure)
	}
}

// Runs the clients until the context ends.
func (l *load) run(ctx context.Context, seed uint64) error {
	for _, database := range databases {
		err := l.cluster.insist(0, func(url string) error {
			got := l.cluster.ask(http.MethodPost, url+"/sql/"+database, createTable, nil)
			if got.status != http.StatusOK {
				return fmt.Errorf("cannot create %s: %d %s", database, got.status, got.body)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	var running sync.WaitGroup
	for client := range clients {
		running.Add(1)
		go func() {
			defer running.Done()
			l.work(ctx, client, rand.New(rand.NewPCG(seed, uint64(client))))
		}()
	}
	running.Wait()
	return l.recorder.failure
}

func (l *load) work(ctx context.Context, client int, chance *rand.Rand) {
	known := map[register]memory{}
	for ctx.Err() == nil {
		time.Sleep(time.Duration(chance.Int64N(int64(l.think) + 1)))
		op, url := l.choose(client, chance), pick(chance, l.cluster.urls...)
		last := known[op.register]
		if op.Kind == compareAndSet {
			op.Expected = last.number
		}
		op.Began = l.recorder.now()
		switch {
		case !op.isRow():
			l.cluster.onValue(url, &op, last.etag)
		case op.Kind == compareAndSet && op.Database == databases[len(databases)-1]:
			l.cluster.inTransaction(url, pick(chance, l.cluster.urls...), &op)
		default:
			l.cluster.onRow(url, &op)
		}
		op.Ended = l.recorder.now()
		l.recorder.add(op)
		if len(known) > 1000 {
			clear(known)
		}
		if op.Outcome == done && !op.Superseded {
			known[op.register] = memory{op.Number, op.ETag}
		} else if op.Outcome != done && op.Outcome != mismatch {
			time.Sleep(pauseAfterFailure)
		}
	}
}

// Half of the clients use values, and the others SQL, so that slow SQL does not hold up values.
func (l *load) choose(client int, chance *rand.Rand) operation {
	op := operation{Client: client, Number: l.numbers.Add(1)}
	op.Kind = pick(chance, read, read, write, compareAndSet, compareAndSet)
	op.Key = fmt.Sprintf("shared-%d", time.Since(l.recorder.started)/registerLife)
	if client%2 == 1 {
		op.Database = pick(chance, databases...)
	} else {
		op.Key += pick(chance, "a", "b")
	}
	switch {
	case chance.IntN(8) == 0:
		// Nothing replaces this write, so its loss cannot hide.
		op.Kind, op.Key = write, fmt.Sprintf("once-%d", op.Number)
	case op.Kind == read || op.Kind == write && chance.IntN(5) == 0:
		op.Number = 0
	}
	return op
}

// Reads each register of a history once more.
func (l *load) readAgain(history []operation) error {
	registers := make(chan register, len(history))
	for _, it := range byRegister(history) {
		registers <- it[0].register
	}
	close(registers)
	failures := make(chan error)
	for client := range clients {
		go func() {
			var err error
			for next := range registers {
				if err = l.readFinally(client, next); err != nil {
					break
				}
			}
			failures <- err
		}()
	}
	for range clients {
		if err := <-failures; err != nil {
			return err
		}
	}
	return l.recorder.failure
}

func (l *load) readFinally(client int, from register) error {
	return l.cluster.insist(client, func(url string) error {
		op := operation{register: from, Client: client, Kind: read, Began: l.recorder.now()}
		if op.isRow() {
			l.cluster.onRow(url, &op)
		} else {
			l.cluster.onValue(url, &op, "")
		}
		if op.Ended = l.recorder.now(); op.Outcome == refused {
			return fmt.Errorf("cannot read %s: %s", from, op.Error)
		}
		l.recorder.add(op)
		return nil
	})
}
