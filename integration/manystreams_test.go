package integration

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// crowdedRuntime has opened so many streams that the actors of any further stream start asleep.
type crowdedRuntime struct {
	t     *testing.T
	srv   *redistest.Server
	store archive.Archive
	rt    *runtime.Runtime
	// lost is true once a loss of q/removed was reported.
	lost atomic.Bool
}

func newCrowdedRuntime(t *testing.T) *crowdedRuntime {
	c := &crowdedRuntime{t: t, srv: redistest.Start(t), store: archivetest.NewMemory()}
	p := fixture.Process{Redis: runtime.Redis{URL: c.srv.URL()}, Observer: func(n notice.Notice) {
		if lost, ok := n.(notice.Lost); ok && lost.Stream == "q/removed" {
			c.lost.Store(true)
		}
	}}
	for i := range 100 {
		p.Streams = append(p.Streams, runtime.StreamConfig{Name: evtlog.StreamName("other/" + strconv.Itoa(i)), ReadOnly: true})
	}
	c.rt = start(t, p)
	return c
}

func (c *crowdedRuntime) open(name evtlog.StreamName) *runtime.Stream {
	c.t.Helper()
	s, err := c.rt.Open(wait.Context(c.t), runtime.StreamConfig{Name: name, Archive: c.store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)})
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

func (c *crowdedRuntime) awaitArchived(name evtlog.StreamName, records int) {
	c.t.Helper()
	wait.For(c.t, strconv.Itoa(records)+" archived records of "+string(name), func() bool {
		n := 0
		for _, err := range c.store.Read(wait.Context(c.t), name, archive.Range{}) {
			if err != nil {
				c.t.Fatal(err)
			}
			n++
		}
		return n == records
	})
}

func TestStreamsThatAreIdleFromTheStartMissNothing(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	c, ctx := newCrowdedRuntime(t), wait.Context(t)
	const own, foreign, old, removed evtlog.StreamName = "q/own", "q/foreign", "q/old", "q/removed"
	c.srv.Do("XADD", old.Key(), "*", "n", "1")
	for _, name := range []evtlog.StreamName{own, foreign, old, removed} {
		c.open(name)
	}
	c.awaitArchived(old, 1)

	c.srv.Do("XADD", old.Key(), "*", "n", "2")
	c.srv.Do("XADD", foreign.Key(), "*", "n", "1")
	c.srv.Do("EVAL", "return redis.call('XDEL', KEYS[1], redis.call('XADD', KEYS[1], '*', 'n', '1'))", "1", removed.Key())
	if _, err := c.rt.Stream(own).Append(ctx, evtlog.F("k", "v")); err != nil {
		t.Fatal(err)
	}
	if _, err := c.rt.Stream(own).Group("g").Consume(ctx, alwaysDead, runtime.ConsumerConfig{}); err != nil {
		t.Fatal(err)
	}
	for name, records := range map[evtlog.StreamName]int{own: 1, own.Dead(): 1, foreign: 1, old: 2} {
		c.awaitArchived(name, records)
	}
	wait.For(t, "the report of the loss", c.lost.Load)
	wait.For(t, "the trim", func() bool { return lengthOf(c.srv, old.Key()) == 1 })

	// After FLUSHALL the stream is empty in Redis, but the archive still stores its record.
	if err := c.rt.Stream(own).Close(ctx); err != nil {
		t.Fatal(err)
	}
	c.srv.Do("FLUSHALL")
	var handled atomic.Bool
	_, err := c.open(own).Group("new").Consume(ctx, func(context.Context, evtlog.Delivery) error {
		handled.Store(true)
		return nil
	}, runtime.ConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the archived record", handled.Load)
	for _, name := range []evtlog.StreamName{own.Dead(), foreign, old} {
		wait.For(t, "the watermark of "+string(name), func() bool { return c.srv.Do("EXISTS", name.Archived()) == ":1" })
	}
}
