package entity_test

import (
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestRetryDoesNotRecreateAnErasedKey(t *testing.T) {
	t.Parallel()
	srv, a, b := twoProcesses(t, runtime.StreamConfig{Archive: withBucket(t)}, config{})
	wantRefused := func(balance int) {
		t.Helper()
		for _, p := range []*process{b, a} {
			for _, d := range retryCommands {
				wantError(t, second(p.DoOnce(wait.Context(t), "ada", "r1", d)), evtlog.ErrErased)
			}
			p.wantBalance("ada", balance)
		}
	}
	b.wantBalance("ada", 0) // b finds the key empty both before and after its life
	a.wantWritten("ada", "r1", deposit(1))
	a.erase("ada")
	wantRefused(0)
	srv.Do("FLUSHALL")
	wantRefused(0)
	b.wantWritten("ada", "r2", deposit(5))
	wantRefused(5)
}

func TestOnlyANewCauseStartsAnErasedKeyAgain(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{Archive: withBucket(t)}, config{})
	payments := p.openPayments(runtime.StreamConfig{})
	old := pay(t, payments, 2)
	missed, applied := old[0], old[1]
	p.creditAll(applied)
	evtlogtest.Age(t, p.rt, time.Hour)
	p.erase("ada")
	evtlogtest.Age(t, p.rt, time.Hour)
	for balance := range 2 {
		r, err := p.DoFor(t.Context(), "ada", applied, "credit", deposit(1))
		if !r.Duplicate || err != nil {
			t.Fatalf("the redelivery has Duplicate %t and the error %v, want a duplicate", r.Duplicate, err)
		}
		err = p.credit(t.Context(), missed)
		wantError(t, err, evtlog.ErrErased)
		if !errors.As(err, new(*evtlog.DeadError)) {
			t.Errorf("the error %q does not dead-letter the record", err)
		}
		p.wantBalance("ada", balance)
		p.creditAll(pay(t, payments, 1)...)
	}
}
