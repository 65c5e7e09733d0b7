package streamconsumer

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The claim keeps its cursor: old records behind many fresh ones are reached.
func TestClaimCursorIsKept(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(150)
	w.abandon("dead", 150)
	w.age(ids[100:]...)
	var j journal
	w.start("b", j.handle, with(func(c *Config) { c.FetchSize = 10 }))
	w.settle(ids[:100]...)
	equalIDs(t, "taken over", j.ids(), ids[100:])
	for _, d := range j.deliveries() {
		if d.Attempts != 2 {
			t.Errorf("Attempts of %s = %d, want 2", d.ID, d.Attempts)
		}
	}
}

// A handler slower than MinIdle keeps its record, and so do the records that wait
// behind it in the batch.
func TestSlowHandlerIsNotRunTwice(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(6)
	var running gauge
	release := make(chan struct{})
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		defer running.enter(d.ID)()
		if d.ID == ids[0] {
			<-release
		}
		return nil
	}}
	a := w.start("a", j.handle, with(func(c *Config) { c.FetchSize = 3 }))
	a.awaitHeld(1, 2)
	a.wantRenewed(ids[:3]...)
	b := w.startPeer(j.handle)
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
	for _, m := range []*testMember{a, b} {
		if s := m.Stats(); s.NotOwned != 0 || s.Delivered == 0 {
			t.Errorf("Stats of %s = %+v", m.cfg.Name, s)
		}
	}
}

// A record that waits for its backoff stays with its member, though it waits
// longer than MinIdle.
func TestWaitingRecordIsNotTakenByPeers(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(1)
	var peer journal
	first := journal{then: func(context.Context, evtlog.Delivery) error { return evtlog.RetryAfter(time.Hour, nil) }}
	m := w.start("a", first.handle)
	w.settle(ids...)
	m.wantRenewed(ids...)
	w.startPeer(peer.handle)
	w.settle(ids...)
	if p := w.pending(); first.len() != 1 || peer.len() != 0 || p[0].Consumer != "a" || p[0].Idle >= never {
		t.Errorf("handled %d times by its member and %d times by a peer, want 1 and 0; pending = %+v", first.len(), peer.len(), p)
	}
}

// A member that finds out that a peer has taken the record cancels its handler
// and does not acknowledge.
func TestLostRecordCancelsItsHandler(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	began := make(chan struct{})
	cause := make(chan error, 1)
	j := journal{}
	j.then = func(ctx context.Context, d evtlog.Delivery) error {
		if d.ID == ids[0] {
			close(began)
			<-ctx.Done()
			cause <- context.Cause(ctx)
		}
		return nil
	}
	m := w.start("a", j.handle)
	<-began
	// The second record of the batch is taken as well.
	w.server.Do("XCLAIM", w.stream.Key(), testGroup, "thief", "0", ids[0].Entry(), ids[1].Entry())
	if err := m.renew(); err != nil {
		t.Fatal(err)
	}
	if err := <-cause; !errors.Is(err, evtlog.ErrNotOwner) {
		t.Errorf("cause = %v, want evtlog.ErrNotOwner", err)
	}
	w.settle(ids[:2]...)
	equalIDs(t, "handled", j.ids(), []evtid.ID{ids[0], ids[2]})
	for _, p := range w.pending() {
		if p.Consumer != "thief" {
			t.Errorf("pending = %+v", p)
		}
	}
	if s := m.Stats(); s.Failed != 0 || s.Acked != 1 {
		t.Errorf("Stats = %+v, want none failed and one acknowledged", s)
	}
}

// After a frozen time in which a peer took over, the rest of the batch is looked
// at before it is offered.
func TestOwnershipIsProvedAfterALongPause(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	release := make(chan struct{})
	began := make(chan struct{})
	j := journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[0] {
			close(began)
			<-release
		}
		return nil
	}
	m := w.start("a", j.handle)
	<-began
	m.missRenewals()
	w.server.Do("XCLAIM", w.stream.Key(), testGroup, "thief", "0", ids[1].Entry(), ids[2].Entry())
	close(release)
	w.settle(ids[1:]...)
	if s := m.Stats(); s.Acked != 1 {
		t.Errorf("Stats = %+v, want one acknowledged", s)
	}
	equalIDs(t, "handled", j.ids(), ids[:1])
}

func TestCancelReachesTheRunningDelivery(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	began := make(chan struct{})
	causes := make(chan error, 3)
	j := journal{}
	j.then = func(ctx context.Context, d evtlog.Delivery) error {
		if d.ID == ids[1] && d.Attempts == 1 {
			close(began)
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return ctx.Err()
		}
		return ctx.Err()
	}
	m := w.start("a", j.handle)
	<-began
	enough := errors.New("the user gave up")
	if m.Cancel(ids[0], enough) || m.Cancel(ids[2], enough) {
		t.Error("Cancel says yes to a delivery that does not run")
	}
	if got := m.Stats().Handling; got != ids[1] {
		t.Errorf("Stats.Handling = %s, want %s", got, ids[1])
	}
	if !m.Cancel(ids[1], enough) {
		t.Error("Cancel says no to the delivery that runs")
	}
	if err := <-causes; !errors.Is(err, enough) {
		t.Errorf("cause = %v, want the one given", err)
	}
	// The next deliveries of the batch are not cancelled with it.
	w.settle()
	if j.times(ids[2]) != 1 || j.times(ids[1]) != 2 {
		t.Errorf("handled %d and %d times, want 2 and 1", j.times(ids[1]), j.times(ids[2]))
	}
	if m.Cancel(ids[1], enough) {
		t.Error("Cancel says yes to a delivery that is over")
	}
}

// breaker breaks the private connection at chosen reads of new records, before
// or after the server has done them.
type breaker struct {
	mu sync.Mutex
	// at returns "before" or "after" to break read number n, which carries so many
	// acknowledgements.
	at     func(n, acks int) string
	reads  int
	broken int
}

func (b *breaker) option(_ *Config, p *ports) {
	dial := p.dial
	p.dial = func(ctx context.Context, name string) (groupReader, error) {
		reader, err := dial(ctx, name)
		if err != nil {
			return nil, err
		}
		return &brokenReader{groupReader: reader, b: b}, nil
	}
}

func (b *breaker) count() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.broken
}

type brokenReader struct {
	groupReader
	b    *breaker
	acks int
	when string
}

func (r *brokenReader) Ack(ids ...evtid.ID) {
	r.acks += len(ids)
	r.groupReader.Ack(ids...)
}

func (r *brokenReader) Send(count int, block time.Duration) error {
	r.b.mu.Lock()
	defer r.b.mu.Unlock()
	r.b.reads++
	r.when = r.b.at(r.b.reads, r.acks)
	if r.when != "" {
		r.b.broken++
	}
	r.acks = 0
	if r.when == "before" {
		return r.fail()
	}
	return r.groupReader.Send(count, block)
}

func (r *brokenReader) Receive() ([]redislog.Entry, error) {
	records, err := r.groupReader.Receive()
	if r.when == "after" {
		return nil, r.fail()
	}
	return records, err
}

func (r *brokenReader) fail() error {
	_ = r.groupReader.Close()
	return &redislog.ConnError{Op: "test", Addr: "test", Err: errors.New("cut by the test")}
}

// Records whose delivery was lost on the way are pending for the member, and are
// found before anything new.
func TestLostDeliveryIsFoundInTheOwnPendingList(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(9)
	b := &breaker{at: func(n, _ int) string {
		if n == 1 {
			return "after"
		}
		return ""
	}}
	var j journal
	w.start("a", j.handle, b.option, func(c *Config, p *ports) {
		c.FetchSize, p.claimInterval = 4, time.Hour
	})
	w.settle()
	equalIDs(t, "handled, in order", j.ids(), ids)
	if b.count() != 1 {
		t.Errorf("broken %d times", b.count())
	}
}

// A read that carried acknowledgements and broke, whether the server has done it
// or not: what was handled is not handled again.
func TestLostAcknowledgementsAreSentAgain(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before", "after"} {
		t.Run(when, func(t *testing.T) {
			w := newWorld(t)
			ids := w.append(30)
			b := &breaker{at: func(n, acks int) string {
				if acks > 0 && n%2 == 0 {
					return when
				}
				return ""
			}}
			var j journal
			m := w.start("a", j.handle, b.option, with(func(c *Config) { c.FetchSize = 8 }))
			w.settle()
			equalIDs(t, "handled, each once and in order", j.ids(), ids)
			if b.count() == 0 {
				t.Error("no read that carried acknowledgements was broken, so this test shows nothing")
			}
			if s := m.Stats(); s.Acked+s.NotOwned < 30 {
				t.Errorf("Stats = %+v, want 30 counted", s)
			}
		})
	}
}

// The client's half of the connection breaks while a read waits at the server. The server
// sends the next records to the dead half, and the member finds them after Block.
func TestRecordsSentToAHalfOpenConnection(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	proxy := newProxy(t, w.server.Addr)
	client := w.open(redislog.Config{URL: proxy.url()})
	var j journal
	m := w.startOn(client.Log(w.stream), "a", j.handle, func(c *Config, p *ports) {
		c.Block, p.claimInterval = time.Second, time.Hour
	})
	<-m.ready
	wait.For(t, "a read waits", func() bool { return w.blockedClients() == 1 })
	wait.For(t, "the server knows", func() bool { return w.blockedClients() == 1 })
	proxy.cutClients()
	wait.For(t, "a read waits again", func() bool { return m.Stats().Reconnects > 0 && w.blockedClients() == 1 })
	ids := w.append(2)
	wait.For(t, "they are handled", func() bool { return j.len() == 2 && w.allDone(ids[1]) })
	equalIDs(t, "handled", j.ids(), ids)
}
