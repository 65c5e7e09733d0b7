package archiverequests

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestRequestsArriveUntilTheLastStreamLeaves(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	stream := streamtest.RedisOnly(t, redistest.Start(t))
	system := supervise.NewSystem(supervise.Config{})
	defer system.Stop(context.Background())
	var requested atomic.Value
	s := Subscriber{
		Parent: system.Root(), Client: stream.Client, Logger: slog.New(slog.DiscardHandler),
		OnRequest: func(name evtlog.StreamName) { requested.Store(name) },
	}
	before := len(system.Tree())
	first, second := new(supervise.Component), new(supervise.Component)
	if err := errors.Join(s.Join(ctx, first), s.Join(ctx, second), s.Leave(ctx, first)); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "a request", func() bool {
		_ = stream.Redis.RequestArchiving(ctx)
		return requested.Load() == streamtest.Name
	})
	if err := s.Leave(ctx, second); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the actor to stop", func() bool { return len(system.Tree()) == before })
}
