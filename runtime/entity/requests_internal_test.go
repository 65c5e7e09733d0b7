package entity

import (
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

type countingRuntime struct {
	entitylog.Runtime
	appends atomic.Int64
}

func (r *countingRuntime) AppendAtomic(ctx context.Context, a *redislog.AtomicRequest) (evtlog.ID, bool, error) {
	r.appends.Add(1)
	return r.Runtime.AppendAtomic(ctx, a)
}

// CountAppends returns a counter of the entities' appends. Call it before the first command.
func (es *Entities[S, E]) CountAppends() *atomic.Int64 {
	parts := es.log.(*streamLog).stream
	counting := &countingRuntime{Runtime: parts.Runtime}
	parts.Runtime = counting
	return &counting.appends
}

// delayingRuntime leaves its first append in the queue until the second one arrives.
type delayingRuntime struct {
	entitylog.Runtime
	appends []*redislog.AtomicRequest
}

func (r *delayingRuntime) AppendAtomic(ctx context.Context, a *redislog.AtomicRequest) (evtlog.ID, bool, error) {
	r.appends = append(r.appends, a)
	switch len(r.appends) {
	case 1:
		return evtlog.ID{}, false, &evtlog.UncertainError{Err: context.DeadlineExceeded}
	case 2:
		r.Runtime.AppendAtomic(ctx, r.appends[0])
	}
	return r.Runtime.AppendAtomic(ctx, a)
}

// DelayFirstAppend makes the first append uncertain, and writes it just before the second one.
func (es *Entities[S, E]) DelayFirstAppend() {
	parts := es.log.(*streamLog).stream
	parts.Runtime = &delayingRuntime{Runtime: parts.Runtime}
}

// idAtSecond returns an ID that is n seconds newer than an arbitrary time.
func idAtSecond(n int) evtlog.ID {
	id, _ := evtid.Make(time.Date(2026, 1, 1, 0, 0, n, 0, time.UTC).UnixMilli(), 1, 0)
	return id
}

func TestRequestIndexIsExactAndCompact(t *testing.T) {
	t.Parallel()
	const requests, window = 50_000, 30_000
	random := rand.New(rand.NewPCG(1, 2))
	x := &requestIndex{}
	hashes := make([]uint32, requests)
	for i := range hashes {
		hashes[i] = random.Uint32N(requests) // many requests share a hash
		x.add(requestEntry{id: idAtSecond(i), hash: hashes[i]})
		x.forget(idAtSecond(i), window*time.Second)
	}
	wantNewest := func(n int) {
		t.Helper()
		for i, hash := range hashes {
			found := slices.Contains(slices.Collect(x.candidates(hash)), idAtSecond(i))
			if want := i >= requests-n; found != want {
				t.Fatalf("request %d is found: %t, want %t", i, found, want)
			}
		}
		if x.bytes() > 24*n {
			t.Errorf("%d requests use %d bytes, want at most 24 each", n, x.bytes())
		}
	}
	wantNewest(oldRequests + window + 1)
	x.forget(idAtSecond(10*requests), window*time.Second)
	wantNewest(oldRequests)
}

var errReadInterrupted = errors.New("the read was interrupted")

// keyLog serves the records of one key, and counts the records that it has returned.
type keyLog struct {
	entitylog.Log
	records []evtlog.Record
	read    int
	// interruptAfter, unless zero, is the number of records after which each read fails.
	interruptAfter int
}

// store adds a record with the given field to the log and to h.
func (l *keyLog) store(h *history[int, int], id evtlog.ID, f evtlog.Field) {
	record := evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F(entitylog.SeqField, strconv.Itoa(len(l.records)+1)), f}}
	l.records = append(l.records, record)
	h.include(record)
}

func (l *keyLog) Read(_ context.Context, _ string, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	records := slices.DeleteFunc(slices.Clone(l.records), func(r evtlog.Record) bool { return !w.After.Less(r.ID) || w.To.Less(r.ID) })
	if w.Reverse {
		slices.Reverse(records)
	}
	return func(yield func(evtlog.Record, error) bool) {
		for i, r := range records {
			l.read++
			if !yield(r, nil) || i+1 == w.Limit {
				return
			}
			if i+1 == l.interruptAfter {
				yield(evtlog.Record{}, errReadInterrupted)
				return
			}
		}
	}
}

func TestReadOfOmittedRequestsIsBoundedAndResumes(t *testing.T) {
	t.Parallel()
	const window = 2999
	log := &keyLog{interruptAfter: 1500}
	h := &history[int, int]{Entities: &Entities[int, int]{log: log, window: window * time.Second}, version: emptyVersion[int]()}
	for i := range 10_000 {
		log.store(h, idAtSecond(i), evtlog.F(requestField, strconv.Itoa(i)))
	}
	h.requests, _ = h.requests.stored().index()
	for _, want := range []error{errReadInterrupted, nil, nil} {
		if err := h.readOmittedRequests(t.Context()); !errors.Is(err, want) {
			t.Fatalf("the error is %v, want %v", err, want)
		}
	}
	if want := oldRequests + window + 1; len(h.requests.entries) != want || log.read != want-snapshotRequests {
		t.Errorf("the index has %d requests after reading %d records, want %d and %d", len(h.requests.entries), log.read, want, want-snapshotRequests)
	}
}
