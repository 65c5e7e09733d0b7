package streamconsumer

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

// A handler turns slow while the next read is under way. The records of that read are renewed,
// the acknowledgements do not wait for the handler, and no record is run by two members.
func TestHandlerTurnsSlowWhileReadingAhead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(20)
	release := make(chan struct{})
	var running gauge
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		defer running.enter(d.ID)()
		if d.ID == ids[7] {
			<-release
		}
		return nil
	}}
	calls := countingReads()
	m := w.start("a", j.handle, calls.option, alwaysQuick, func(c *Config, p *ports) { c.FetchSize, p.claimInterval = 5, never })
	var held []evtid.ID
	wait.For(t, "seven are acknowledged, and it has received what it has read ahead", func() bool {
		s := m.Stats()
		held = pendingIDs(w.pending())
		return s.Acked == 7 && s.Running == 1 && s.Queued >= 4 && len(held) == 1+s.Queued
	})
	if calls.ahead.Load() == 0 {
		t.Error("nothing was read ahead, so this test shows nothing")
	}
	m.wantRenewed(held...)
	w.startPeer(j.handle)
	close(release)
	w.settle()
	if running.overlaps() {
		t.Error("a record was handled by two members at a time")
	}
	for i, id := range ids {
		if got := j.times(id); got != 1 {
			t.Errorf("record %d was handled %d times, want once", i, got)
		}
	}
	if s := m.Stats(); s.Reconnects != 0 || s.Failed != 0 {
		t.Errorf("Stats = %+v, want no reconnect", s)
	}
}

// What was read ahead and not offered when the consumer stops stays pending, and
// what was handled is acknowledged behind it on the wire.
func TestStopWhileReadingAhead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(20)
	j := journal{}
	reached := make(chan struct{})
	j.then = func(ctx context.Context, d evtlog.Delivery) error {
		if d.ID == ids[7] {
			close(reached)
			<-ctx.Done()
		}
		return nil
	}
	calls := countingReads()
	m := w.start("a", j.handle, calls.option, alwaysQuick, func(c *Config, p *ports) { c.FetchSize, p.claimInterval = 5, time.Hour })
	<-reached
	if calls.ahead.Load() == 0 {
		t.Fatal("nothing was read ahead, so this test shows nothing")
	}
	if err := m.halt(); err != nil {
		t.Errorf("got %v", err)
	}
	equalIDs(t, "handled", j.ids(), ids[:8])
	var left []evtid.ID
	for _, e := range w.pending() {
		left = append(left, e.ID)
	}
	if len(left) < 7 {
		t.Errorf("%d records are pending, want the rest of the batch and what was read ahead", len(left))
	}
	equalIDs(t, "pending", left, ids[8:8+min(len(left), 12)])
	if s := m.Stats(); s.Acked != 8 || s.NotOwned != 0 {
		t.Errorf("Stats = %+v, want 8 acked", s)
	}
}

// After a crash, at most three batches are redelivered, even if the handler is quick: the one
// that is being handled and two prefetched ones.
func TestReadingAheadIsBounded(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(60)
	reached, release := make(chan struct{}), make(chan struct{})
	j := journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[32] {
			close(reached)
			<-release
		}
		return nil
	}
	calls := countingReads()
	w.start("a", j.handle, calls.option, alwaysQuick, func(c *Config, p *ports) { c.FetchSize, p.claimInterval = 5, time.Hour })
	<-reached
	if calls.ahead.Load() == 0 {
		t.Error("nothing was read ahead, so this test shows nothing")
	}
	// The server works on what was asked of it without the member.
	wait.For(t, "the replies are there", func() bool { return len(w.pending()) > 5 })
	if n := len(w.pending()); n > 15 {
		t.Errorf("%d records are pending with batches of 5, want 15 at most", n)
	}
	close(release)
	w.settle()
}

// alwaysQuick makes a member read ahead however busy the machine is.
func alwaysQuick(_ *Config, p *ports) { p.quickBelow = time.Hour }

// What the server counts as a delivery is what Attempts is built on.
func TestServerCountsReadsAndNothingElse(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(2)
	w.abandon("a", 2)
	reader, err := w.log.Group(testGroup).NewReader(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	peer, err := w.log.Group(testGroup).NewReader(t.Context(), "b")
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	count := func() int { return w.pending()[1].Attempts }
	for _, step := range []struct {
		name string
		do   func() error
		want int
	}{
		{"a read of new records", func() error { return nil }, 1},
		{"listing the pending records", func() error { _, err := w.log.Group(testGroup).Pending(t.Context(), evtid.ID{}, 9, "a", 0); return err }, 1},
		{"reading the own pending records", func() error { _, err := reader.ReadPending(false, evtid.ID{}, 9); return err }, 2},
		{"reading others of them", func() error { _, err := reader.ReadPending(false, evtid.ID{}, 1); return err }, 2},
		{"renewal", func() error { _, err := w.log.Group(testGroup).Renew(t.Context(), "a", ids); return err }, 2},
		{"a claim of idle records", func() error {
			for taken := 0; ; {
				claimed, _, err := w.log.Group(testGroup).ClaimIdle(t.Context(), "b", time.Millisecond, &redislog.ClaimCursor{}, 9)
				taken += len(claimed)
				if err != nil || taken >= 2 {
					return err
				}
			}
		}, 2},
		{"reading them as the new owner", func() error { _, err := peer.ReadPending(false, ids[0], 1); return err }, 3},
		{"reading a trimmed one", func() error {
			w.trimForeign(ids[1])
			records, err := peer.ReadPending(false, ids[0], 1)
			if err == nil && (len(records) != 1 || !records[0].Missing) {
				return errors.New("the trimmed record is not shown as missing")
			}
			return err
		}, 3},
	} {
		if err := step.do(); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		if got := count(); got != step.want {
			t.Errorf("after %s the count is %d, want %d", step.name, got, step.want)
		}
	}
	// XAUTOCLAIM removes the deleted records of all members from the pending ones, also recent
	// ones, so its reply is the last one that names them.
	w.server.Do("XAUTOCLAIM", w.stream.Key(), testGroup, "a", "3600000", "0")
	if left := w.pending(); len(left) != 0 {
		t.Errorf("pending after that: %v", left)
	}
}

// The server replies later than the reader waits: the record it then hands out is
// pending for a connection that is gone, and is found there.
func TestReplyLaterThanTheDeadline(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Administration)
	w := newWorld(t)
	client := w.open(redislog.Config{URL: w.server.URL(), CommandTimeout: 300 * time.Millisecond})
	var j journal
	m := w.startOn(client.Log(w.stream), "a", j.handle, func(c *Config, p *ports) {
		c.Block, p.claimInterval = 500*time.Millisecond, time.Hour
	})
	wait.For(t, "a read waits", func() bool { return w.blockedClients() == 1 })
	asleep := make(chan string, 1)
	go func() { asleep <- w.server.Do("DEBUG", "SLEEP", "2") }()
	wait.For(t, "it has given up waiting", func() bool { return m.Stats().Reconnects > 0 })
	ids := w.append(3) // replied when the server is awake again
	<-asleep
	w.settle()
	equalIDs(t, "handled, each once", j.ids(), ids)
}
