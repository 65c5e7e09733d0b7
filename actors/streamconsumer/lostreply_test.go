package streamconsumer

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// breaker breaks the private connection at chosen reads of new entries, before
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
	entries, err := r.groupReader.Receive()
	if r.when == "after" {
		return nil, r.fail()
	}
	return entries, err
}

func (r *brokenReader) fail() error {
	_ = r.groupReader.Close()
	return &redislog.ConnError{Op: "test", Addr: "test", Err: errors.New("cut by the test")}
}

// Entries whose delivery was lost on the way are pending for the member, and are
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
		c.Count, p.claimEvery = 4, time.Hour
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
			m := w.start("a", j.handle, b.option, with(func(c *Config) { c.Count = 8 }))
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
// sends the next entries to the dead half, and the member finds them after Block.
func TestEntriesSentToAHalfOpenConnection(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	proxy := newProxy(t, w.server.Addr)
	client := w.open(redislog.Config{URL: proxy.url()})
	var j journal
	m := w.startOn(client.Log(w.stream), "a", j.handle, func(c *Config, p *ports) {
		c.Block, p.claimEvery = time.Second, time.Hour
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
