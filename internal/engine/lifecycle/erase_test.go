package lifecycle

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// If the erasure went on to the dead-letter stream during the append, it would miss the dead letter.
func TestErasureWaitsForADeadLetterThatIsBeingAppended(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const name evtlog.StreamName = "q/s"
	ctx, srv := wait.Context(t), redistest.Start(t)
	client, err := redislog.Open(ctx, redislog.Config{URL: srv.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour})
	must(err)
	defer client.Close()
	id, err := evtid.ParseEntry("1710000000000-1")
	must(err)
	record := evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("key", "ada")}}
	srv.Do("XADD", name.CatchUpStream("g"), id.Entry(), "key", "ada")
	srv.Do("XGROUP", "CREATE", name.CatchUpStream("g"), "g", "0")
	srv.Do("XREADGROUP", "GROUP", "g", "m", "STREAMS", name.CatchUpStream("g"), ">")

	s, erased := Stream{Redis: client.Log(name)}, make(chan error, 1)
	must(s.Redis.Group("g").WriteDeadLetter(ctx, record, func(leased context.Context) error {
		go func() { erased <- s.eraseCopies(ctx, func(evtlog.Record) bool { return true }) }()
		wait.For(t, "the erasure to poll the lease", func() bool { return len(erased) > 0 || srv.Calls()["exists"] > 20 })
		if len(erased) > 0 && leased.Err() == nil {
			t.Error("the erasure has finished during the append")
		}
		return nil
	}))
	must(wait.Receive(t, "the erasure", erased))

	err = s.Redis.Group("g").WriteDeadLetter(ctx, record, func(context.Context) error { return nil })
	if !errors.Is(err, evtlog.ErrNotPending) {
		t.Errorf("a dead letter after the erasure: %v", err)
	}
}
