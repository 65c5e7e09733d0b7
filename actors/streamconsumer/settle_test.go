package streamconsumer

import (
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// No timer of a member runs out during a test: a busy machine could cause that at any moment. A test
// causes an expiry by one of the actions in this file, and waits for its effects with settle.

// never is the length of MinIdle, of leases and of timeouts.
const never = time.Hour

// settle returns when the running members have finished all that the group can give them, and their
// acknowledgements, counters and events are out. left are the entries that stay pending, in order.
func (w *world) settle(left ...evtid.ID) {
	w.t.Helper()
	wait.For(w.t, "the group has no work for its members", func() bool {
		return w.allRead() && slices.Equal(pendingIDs(w.pending()), left)
	})
	for _, m := range w.running() {
		reads := m.idleReads.Load()
		wait.For(w.t, "the member has nothing to do", func() bool {
			standby := m.cfg.Ordered && m.Stats().Member == ""
			return standby || m.idleReads.Load() > reads
		})
	}
}

func (w *world) running() []*testMember {
	return slices.DeleteFunc(slices.Clone(w.started), func(m *testMember) bool { return m.stopped.Load() })
}

// allRead reports whether the group was given all records, and has finished its retried dead letters.
func (w *world) allRead() bool {
	last, err := w.log.Last(w.t.Context())
	if err != nil {
		return false
	}
	group, err := w.log.LiveGroup(w.t.Context(), testGroup)
	return err == nil && !group.Late && !group.LastDelivered.Less(last) && w.redriven()
}

// idleReader counts the reads of new entries that a member sends while it has nothing else to do.
type idleReader struct {
	groupReader
	of *testMember
}

// Send runs on the loop, so it may look at the loop's state.
func (r idleReader) Send(count int, block time.Duration) error {
	m := r.of.current.Load()
	if m.workers.load(time.Time{}).held()+m.reads.outstanding()+r.QueuedAcks() == 0 && !m.scan.due() {
		r.of.idleReads.Add(1)
	}
	return r.groupReader.Send(count, block)
}

// countIdleReads is the member's side of settle.
func (m *testMember) countIdleReads(p *ports) {
	dial := p.dial
	p.dial = func(ctx context.Context, name string) (groupReader, error) {
		reader, err := dial(ctx, name)
		return idleReader{reader, m}, err
	}
}

// startPeer starts a member, and returns when it has looked for the entries of dead members.
func (w *world) startPeer(handler evtlog.Handler, opts ...option) *testMember {
	w.t.Helper()
	calls := countingReads()
	m := w.start("peer", handler, append(slices.Clone(opts), calls.option)...)
	wait.For(w.t, "the peer has finished a claim", func() bool { return calls.claims.Load() > 1 })
	return m
}

// age makes pending entries idle for MinIdle, so that a member takes them over.
func (w *world) age(ids ...evtid.ID) {
	for _, e := range w.pending() {
		key := w.stream.Key()
		if e.Late {
			key = w.stream.Late(testGroup)
		}
		if slices.Contains(ids, e.ID) {
			w.server.Do("XCLAIM", key, testGroup, e.Consumer, "0", e.ID.Entry(), "IDLE", "3600000", "JUSTID")
		}
	}
}

// ageAll is age for all pending entries.
func (w *world) ageAll() { w.age(pendingIDs(w.pending())...) }

// expireLeases ends all leases at the server.
func (w *world) expireLeases() {
	for _, lease := range w.server.List("KEYS", w.stream.Lease("*")) {
		w.server.Do("DEL", lease)
	}
}

// renew is the renewal that comes every third of MinIdle.
func (m *testMember) renew() error {
	wait.For(m.t, "the member has started", func() bool { return m.current.Load() != nil })
	return m.current.Load().renew(wait.Context(m.t))
}

// wantRenewed lets MinIdle pass for entries that the member holds, and fails unless a renewal keeps
// them from other members.
func (m *testMember) wantRenewed(ids ...evtid.ID) {
	m.t.Helper()
	m.world.age(ids...)
	if err := m.renew(); err != nil {
		m.t.Fatal(err)
	}
	pending := m.world.pending()
	for _, id := range ids {
		renewed := func(e redislog.PendingEntry) bool {
			return e.ID == id && e.Consumer == m.Stats().Member && e.Idle < never
		}
		if !slices.ContainsFunc(pending, renewed) {
			m.t.Errorf("%s was not renewed; pending = %+v", id, pending)
		}
	}
}

// hang makes the running handlers have run for MinIdle.
func (m *testMember) hang() {
	p := m.current.Load().workers
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.busy {
		w.current.started = w.current.started.Add(-never)
	}
}

// missRenewals makes the last renewal of the member's entries MinIdle old, as a freeze does.
func (m *testMember) missRenewals() {
	m.current.Load().workers.each(func(d *delivery) { d.provedAt = d.provedAt.Add(-never) })
}

// awaitHeld waits until so many handlers run, and so many entries wait for one.
func (m *testMember) awaitHeld(running, queued int) {
	m.t.Helper()
	wait.For(m.t, "the member holds its entries", func() bool {
		s := m.Stats()
		return s.Running == running && s.Queued == queued
	})
}
