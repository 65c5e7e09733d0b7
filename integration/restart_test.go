package integration

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// This test kills Redis three times while 16 goroutines append and the archiver runs. Redis syncs
// every write, so each acknowledged record must be readable afterwards, and Resolve must decide
// each uncertain append.
func TestRedisRestartUnderLoadLosesNoRecord(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--appendonly", "yes", "--appendfsync", "always")
	store := openArchiveFile(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{
		Retention: evtlog.KeepLast(500), Durability: runtime.Batch(100), Archive: store,
	})
	ctx, done := context.WithCancel(testContext(t))
	got := newReceipts()
	var mu sync.Mutex
	var uncertain []evtid.ID
	var wg sync.WaitGroup
	wg.Go(func() {
		appendLoop(ctx, t, log, 16, 0, got, func(err error) {
			var u *evtlog.UncertainError
			if errors.As(err, &u) {
				mu.Lock()
				defer mu.Unlock()
				uncertain = append(uncertain, u.ID)
			}
		})
	})
	for range 3 {
		before := got.len()
		wait.For(t, "a thousand more appends", func() bool { return got.len() > before+1000 })
		srv.Kill()
		srv.Restart()
	}
	before := got.len()
	wait.For(t, "appends after the last restart", func() bool { return got.len() > before+1000 })
	done()
	wg.Wait()
	settleCtx := testContext(t)
	for _, id := range uncertain {
		var rejected *evtlog.RejectedError
		if err := log.Resolve(settleCtx, id); err != nil && !errors.As(err, &rejected) {
			t.Errorf("resolve %s: %v", id, err)
		}
	}
	if err := log.ArchiveAndTrim(settleCtx); err != nil {
		t.Error(err)
	}
	t.Logf("%d receipts, %d uncertain", got.len(), len(uncertain))
	// Appends that were cancelled at the end may have been written without a receipt.
	got.check(t, collect(t, log, evtlog.Window{}), true)
}

// Appends time out after 30 ms while Redis is repeatedly killed and frozen. Resolve must then
// decide each uncertain append correctly: a record is readable if and only if Resolve returns nil.
func TestResolveDecidesUncertainAppends(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--appendonly", "yes", "--appendfsync", "always")
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ctx, done := context.WithCancel(testContext(t))
	got := newReceipts()
	var mu sync.Mutex
	uncertain := map[evtid.ID]string{}
	var wg sync.WaitGroup
	for caller := range 8 {
		wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				value := fmt.Sprintf("%d-%d", caller, i)
				call, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Millisecond)
				id, err := log.Append(call, evtlog.F("v", value))
				cancel()
				var u *evtlog.UncertainError
				switch {
				case err == nil:
					got.add(t, id, value)
				case errors.As(err, &u):
					mu.Lock()
					uncertain[u.ID] = value
					mu.Unlock()
				case !errors.Is(err, evtlog.ErrOverloaded):
					t.Errorf("append %s: %v", value, err)
				}
			}
		})
	}
	fault := []func(){
		func() { srv.Kill(); srv.Restart() },
		func() { srv.Pause(); wait.Pace(200 * time.Millisecond); srv.Resume() },
	}
	for i := range 6 {
		before := got.len()
		wait.For(t, "more appends", func() bool { return got.len() > before+200 })
		fault[i%2]()
	}
	before := got.len()
	wait.For(t, "appends after the last fault", func() bool { return got.len() > before+200 })
	done()
	wg.Wait()
	if len(uncertain) == 0 {
		t.Error("no append was uncertain; the test has shown nothing")
	}
	committed := 0
	for id, value := range uncertain {
		var rejected *evtlog.RejectedError
		switch err := log.Resolve(testContext(t), id); {
		case err == nil:
			committed++
			got.add(t, id, value)
		case !errors.As(err, &rejected):
			t.Errorf("resolve %s: %v", id, err)
		}
	}
	t.Logf("%d receipts, %d uncertain of which %d had been committed", got.len(), len(uncertain), committed)
	got.check(t, collect(t, log, evtlog.Window{}), false)
}
