package redislog

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestCreateGroupRejects(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	if _, err := l.Group("g").Create(t.Context(), StartAt{}); Classify(err) != Caller {
		t.Errorf("no start: %v", err)
	}
	if _, err := l.Group("a b").Create(t.Context(), Oldest()); Classify(err) != Caller {
		t.Errorf("a bad name: %v", err)
	}
	srv.Do("SET", l.stream.Key(), "x")
	if _, err := l.Group("g").Create(t.Context(), Oldest()); !errors.Is(err, evtlog.ErrWrongType) {
		t.Errorf("another type: %v", err)
	}
	srv.Do("DEL", l.stream.Key())
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	if created, err := l.Group("g").Create(t.Context(), Oldest()); err != nil || !created {
		t.Errorf("out of memory: %v, %v", created, err)
	}
}

func TestLease(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	acquire := func(owner string, want bool) {
		t.Helper()
		got, err := l.AcquireLease(t.Context(), "skip:g", owner, time.Minute)
		if err != nil || got != want {
			t.Fatalf("%s: %v, %v", owner, got, err)
		}
	}
	acquire("a", true)
	acquire("b", false)
	acquire("a", true)
	if err := l.ReleaseLease(t.Context(), "skip:g", "b"); err != nil {
		t.Fatal(err)
	}
	acquire("b", false)
	if err := l.ReleaseLease(t.Context(), "skip:g", "a"); err != nil {
		t.Fatal(err)
	}
	acquire("b", true)
	// It ends by itself.
	srv.Do("PEXPIRE", LeaseKey(l.stream, "skip:g"), "1")
	wait.For(t, "the lease has ended", func() bool { return srv.Do("EXISTS", LeaseKey(l.stream, "skip:g")) == ":0" })
	acquire("a", true)
}

// TestLeaseHasOneHolder: of many members at once, one gets it.
func TestLeaseHasOneHolder(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	got := make(chan bool)
	for n := range 8 {
		go func() {
			ok, err := l.AcquireLease(t.Context(), "x", fmt.Sprint("m", n), time.Minute)
			if err != nil {
				t.Error(err)
			}
			got <- ok
		}()
	}
	holders := 0
	for range 8 {
		if <-got {
			holders++
		}
	}
	if holders != 1 {
		t.Fatalf("%d holders", holders)
	}
}
