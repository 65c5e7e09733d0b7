package delay_test

import (
	"bytes"
	"context"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// checkCountingConn counts the runtime's checks of the stream, which happen once a second. The test
// uses the count as its clock.
type checkCountingConn struct {
	net.Conn
	checks *atomic.Int64
}

func (c checkCountingConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(name.Key()+"\r\n$4\r\nFULL\r\n")) {
		c.checks.Add(1)
	}
	return c.Conn.Write(p)
}

// A stream may cost 2 Redis commands a second, or 5 with a running consumer, including commands
// inside scripts. The test measures for 60 checks, so that it covers one routine cycle of an idle
// stream.
func TestLongADelayedGroupCostsNoMoreThanAnIdleOne(t *testing.T) {
	long.Test(t)
	t.Parallel()
	for title, c := range map[string]struct {
		// delays are assigned to the streams in rotation. With the long delay the group lags behind
		// the trim, and with the short delay it finishes all records.
		delays  []time.Duration
		running bool
		limit   float64
	}{
		"without members": {delays: []time.Duration{day}, limit: 2},
		"with members":    {delays: []time.Duration{day, short}, running: true, limit: 5},
	} {
		t.Run(title, func(t *testing.T) {
			w := newTestEnv(t)
			w.ctx = t.Context()
			var checks atomic.Int64
			w.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, addr)
				return checkCountingConn{conn, &checks}, err
			}
			p := w.start(evtlog.KeepLast(1))
			const streams = 50 // amortizes the commands that are sent once per process
			all := []*runtime.Stream{p.stream}
			for i := range streams - 1 {
				other, err := p.rt.Open(w.ctx, runtime.StreamConfig{Name: evtlog.StreamName("shop/" + strconv.Itoa(i)), Archive: w.store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)})
				must(t, err)
				all = append(all, other)
			}
			for i, stream := range all {
				delay := c.delays[i%len(c.delays)]
				_, err := stream.AppendBatch(w.ctx, []evtlog.Field{evtlog.F("n", "1")}, []evtlog.Field{evtlog.F("n", "2")})
				must(t, err)
				member, err := stream.Group("g").Consume(w.ctx, w.handler(delay).handle, runtime.ConsumerConfig{Name: "m", Delay: delay})
				must(t, err)
				must(t, stream.ArchiveAndTrim(w.ctx))
				if !c.running {
					must(t, member.Stop(w.ctx))
				}
			}
			perCheck := commandsPerCheck(w, &checks) / streams
			t.Logf("%.2f commands a second", perCheck)
			if perCheck > c.limit {
				t.Errorf("the limit is %v", c.limit)
			}
		})
	}
}

// commandsPerCheck lets the streams become idle, and then counts the server's commands for 60 checks.
func commandsPerCheck(w *testEnv, checks *atomic.Int64) float64 {
	awaitChecks := func(n int64) {
		for last := checks.Load() + n; checks.Load() < last; {
			seen := checks.Load()
			wait.For(w.t, "a check", func() bool { return checks.Load() > seen })
		}
	}
	awaitChecks(12)
	w.redis.Do("CONFIG", "RESETSTAT")
	first := checks.Load()
	awaitChecks(60)
	calls, commands := w.redis.Calls(), 0
	for _, n := range calls {
		commands += n
	}
	w.t.Log(calls)
	return float64(commands) / float64(checks.Load()-first)
}
