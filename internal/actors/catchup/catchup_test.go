package catchup

import (
	"context"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestLaggingGroupIsServedWithoutAnArchiver(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := streamtest.Committed(t, srv)
	catchUpStream := streamtest.Name.CatchUpStream("g")
	last := s.Append()
	srv.Do("XGROUP", "CREATE", streamtest.Name.Key(), "g", "0")
	srv.Do("XGROUP", "CREATE", catchUpStream, "g", "0", "MKSTREAM")
	tiers := lifecycle.Stream{Redis: s.Redis, Archive: s.Archive, Recovery: s.Recovery}
	if _, err := tiers.Trim(t.Context(), last, func(context.Context) error { return nil }); err != nil {
		t.Fatal(err)
	}

	system := supervise.NewSystem(supervise.Config{})
	defer system.Stop(context.Background())
	server := Server{Stream: streamtest.Name, CatchUp: s.Redis.CatchUp(), Lease: s.Redis.Lease(redislog.CatchUpLease), Archive: s.Archive, Recover: s.Recovery.AwaitReadable, Interval: time.Second}
	if err := system.Start(t.Context(), server.Spec()); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the copy of the trimmed record", func() bool { return srv.Do("XLEN", catchUpStream) == ":1" })
}
