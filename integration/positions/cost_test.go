package positions_test

import (
	"bytes"
	"context"
	"encoding/json"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestUnchangedPositionsAreNotStoredAgain(t *testing.T) {
	w := newTestEnv(t)
	p, ids := startCaughtUp(w, 20)
	replayWithFailure(p, ids, errFails)
	p.stop()
	w.wipe()
	p = w.start()
	p.archiveAndTrim()
	p.stop()
	if n := p.archive.writes.Load(); n != 0 {
		t.Errorf("a start, a restore and a stop have written %d times", n)
	}
}

func TestSnapshotsOfEarlierMinutesAreDropped(t *testing.T) {
	w := newTestEnv(t)
	old, err := evtid.Before(time.Now().Add(-time.Hour))
	must(t, err)
	text, err := json.Marshal(struct{}{})
	must(t, err)
	_, err = w.store.Append(w.ctx, name.Positions(), evtid.ID{}, []evtlog.Record{{ID: old, Fields: []evtlog.Field{evtlog.F("data", string(text))}}})
	must(t, err)
	startCaughtUp(w, 1)
	var f archive.Floor
	f, err = w.store.Floor(w.ctx, name.Positions())
	if err != nil || f.Deleted.Less(old) {
		t.Errorf("the floor is %+v, %v", f, err)
	}
}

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

// useWithGroups appends and archives one record, and lets two groups acknowledge it.
func useWithGroups(p *process, stream *runtime.Stream) {
	_, err := stream.Append(p.ctx, evtlog.F("n", "1"))
	must(p.t, err)
	for _, group := range []string{"mail", "billing"} {
		c, err := stream.Group(group).Consume(p.ctx, (&handler{}).handle, plain)
		must(p.t, err)
		must(p.t, c.Drain(p.ctx))
		must(p.t, c.Stop(p.ctx))
	}
	must(p.t, stream.ArchiveAndTrim(p.ctx))
}

// The test counts Redis commands, including those inside scripts. It measures for 60 checks, so
// that it covers one routine cycle of an idle stream.
func TestLongIdleStreamWithGroupsCostsLittle(t *testing.T) {
	long.Test(t)
	w := newTestEnv(t)
	w.ctx = t.Context()
	var checks atomic.Int64
	w.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, network, addr)
		return checkCountingConn{c, &checks}, err
	}
	awaitChecks := func(n int) {
		for range n {
			seen := checks.Load()
			wait.For(t, "a check", func() bool { return checks.Load() > seen })
		}
	}
	p := w.start()
	const streams = 50 // amortizes the commands that are sent once per process
	useWithGroups(p, p.stream)
	for i := range streams - 1 {
		other, err := p.rt.Open(w.ctx, runtime.StreamConfig{Name: evtlog.StreamName("shop/" + strconv.Itoa(i)), Archive: p.archive, Durability: runtime.Batch(10_000)})
		must(t, err)
		useWithGroups(p, other)
	}
	awaitChecks(12)

	w.redis.Do("CONFIG", "RESETSTAT")
	writes, first := p.archive.writes.Load(), checks.Load()
	for checks.Load() < first+60 {
		awaitChecks(1)
	}
	calls, commands := w.redis.Calls(), 0
	for _, n := range calls {
		commands += n
	}
	perCheck := float64(commands) / float64(checks.Load()-first) / streams
	t.Logf("%.2f commands a second: %v", perCheck, calls)
	if perCheck > 2 {
		t.Error("the limit is 2")
	}
	if n := p.archive.writes.Load() - writes; n != 0 {
		t.Errorf("the idle stream has written %d times to the archive", n)
	}
	wait.For(t, "the idle streams share at most 20 connections", func() bool {
		return strings.Count(w.redis.Do("CLIENT", "LIST"), " addr=") <= 20
	})
}
