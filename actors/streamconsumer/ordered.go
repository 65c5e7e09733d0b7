package streamconsumer

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/keyrun"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// An ordered group has one member name. The process that leases it works, and the others stand by.
// It gives the pending records of the group to the workers in the order of their ids, and leaves
// none out:
//
//  1. A failed record stays in front of its key (keyQueues).
//  2. Pending records come before new ones. Their delivery is counted when the handler begins, so
//     waiting uses up no attempts (readInOrder).
//  3. New records are offered only if no other record is pending in front of them (followsOn).
//  4. After a lost record, a new connection or a pause, the member drops the deliveries that wait,
//     and begins again with 2. A running handler keeps its key busy (restartOrder).

const (
	// orderedName is the name of the working member.
	orderedName = redislog.OrderedMember
	// maxBlocked is how many records may wait for their keys before the member stops reading.
	maxBlocked = 10_000
)

var (
	// errStandby ends the loop of an ordered member while another one has the name.
	errStandby = errors.New("another member of the ordered group works")
	// errGroupOrdered ends the loop of a member without Ordered.
	errGroupOrdered = rejected("Ordered", false, "another member consumes this group with Ordered, and all members must agree",
		"set Ordered here too, or stop the ordered members first")
)

// orderedMemberWorks reports whether a process has the name of the ordered member.
func (m *member) orderedMemberWorks() (bool, error) {
	return m.ports.log.Leased(m.ctx, nameKey(m.cfg.Group, orderedName))
}

// checkAgreement lets a member without Ordered yield to an ordered one.
func (m *member) checkAgreement() error {
	if m.cfg.Ordered {
		return nil
	}
	ordered, err := m.orderedMemberWorks()
	if !ordered {
		return err
	}
	_ = m.stop() // it has logged the error
	m.retries.remove(m.retries.ids()...)
	return errGroupOrdered
}

// restartInOrder begins a pass of an ordered member at the first pending record.
func (s *pendingScan) restartInOrder() {
	s.pass = pass{left: everything, whole: true}
	s.offered = evtid.ID{}
}

// nextPeek returns the span in which the next page of an ordered member lies.
func (s *pendingScan) nextPeek() redislog.Span {
	s.began = time.Now()
	return redislog.Span{After: s.offered, To: evtid.Max}
}

// peekedAll notes that no further record is pending.
func (s *pendingScan) peekedAll() { s.left = redislog.Span{} }

// addPeeked moves past a record. Unless the workers hold it already, takePeeked returns it.
func (s *pendingScan) addPeeked(e redislog.PeekedEntry, held bool) {
	s.markOffered(e.ID)
	if !held {
		s.peeked = append(s.peeked, e)
	}
}

func (s *pendingScan) markOffered(id evtid.ID) { s.offered = evtid.Later(s.offered, id) }

// takePeeked returns the records of the page up to the first suspect, or else that one.
func (s *pendingScan) takePeeked(suspect func(redislog.PeekedEntry) bool) (part []redislog.PeekedEntry) {
	n := len(s.peeked)
	if i := slices.IndexFunc(s.peeked, suspect); i >= 0 {
		n = max(i, 1)
	}
	part, s.peeked = s.peeked[:n], s.peeked[n:]
	s.found += n
	return part
}

// restartOrder drops the deliveries that wait, and begins a pass over all pending records.
func (m *member) restartOrder() error {
	err := m.giveBack(m.workers.takeQueued())
	m.scan.restartInOrder()
	return err
}

// readInOrder does the next step of the pass: it reads a page, or offers a part of it.
func (m *member) readInOrder() error {
	m.turns.orderedPassWent()
	if err := m.conn.flush(); err != nil {
		return err
	}
	s := &m.scan
	switch {
	case !s.wanted.Empty():
		return m.restartOrder()
	case len(s.peeked) == 0:
		return m.peekPage()
	}
	part := s.takePeeked(func(e redislog.PeekedEntry) bool { return m.isSuspect(e.ID, e.Attempts) })
	m.offerPeeked(part, s.began)
	return nil
}

// peekPage reads the next pending records, up to the first one that cannot be handled yet.
func (m *member) peekPage() error {
	page, err := m.ports.log.PeekPending(m.ctx, m.cfg.Group, m.scan.nextPeek(), m.cfg.FetchSize)
	if err != nil {
		return err
	}
	if len(page) == 0 {
		m.scan.peekedAll()
		m.endScan()
	}
	held := m.workers.held()
	for i, e := range page {
		obstacle := m.obstacle(e)
		if obstacle != nil && i == 0 {
			return m.awaitClaim(obstacle)
		}
		if obstacle != nil {
			break
		}
		m.scan.addPeeked(e, held[e.ID])
	}
	return nil
}

// obstacle returns why the pass must wait in front of a record, or nil.
func (m *member) obstacle(e redislog.PeekedEntry) error {
	switch {
	case e.Member != orderedName:
		return fmt.Errorf("streamconsumer: ordered group %s waits for record %s, which member %s has read without Ordered; stop that member, and its records are taken over after %s",
			m.cfg.Group, e.ID, e.Member, m.cfg.MinIdle)
	case e.Missing && e.Source == evtlog.Live && m.claims.keepsTrimmed():
		return fmt.Errorf("streamconsumer: ordered group %s waits for record %s, which another program has trimmed; run a process that writes %s with its archive",
			m.cfg.Group, e.ID, m.cfg.Stream)
	}
	return nil
}

// awaitClaim reports an obstacle, and waits for the next claim, which may remove it.
func (m *member) awaitClaim(obstacle error) error {
	m.health.set(causeLimit, obstacle)
	if err := supervise.Wait(m.ctx, time.Until(m.claims.at)); err != nil {
		return err
	}
	return m.claimIdle()
}

// offerInOrder offers new records, or leaves them to a pass. read is the span of their read.
func (m *member) offerInOrder(records []redislog.Entry, read redislog.Span, at time.Time) error {
	mayFollow := !m.scan.due() && !read.After.Less(m.scan.offered)
	if read.Empty() || mayFollow && m.followsOn(read) {
		m.scan.markOffered(read.To)
		m.offer(records, nil, at)
		return nil
	}
	m.scan.restart()
	return m.giveBack(recordIDs(records))
}

// followsOn reports whether nothing is pending between the offered records and a read. A late read
// of a former connection or process can have taken records under the same name.
func (m *member) followsOn(read redislog.Span) bool {
	skipped, err := m.ports.log.PeekPending(m.ctx, m.cfg.Group, redislog.Span{After: m.scan.offered, To: read.After}, 1)
	return err == nil && len(skipped) == 0
}

func recordIDs(records []redislog.Entry) []evtid.ID {
	ids := make([]evtid.ID, len(records))
	for i := range records {
		ids[i] = records[i].ID
	}
	return slices.DeleteFunc(ids, evtid.ID.IsZero)
}

// blockedKeyError names the key for which an ordered member reads nothing. It returns nil if no
// key fails or hangs: then the handlers are only slower than the stream.
func (m *member) blockedKeyError() error {
	b, ok := m.workers.blocker(time.Now().Add(-m.cfg.MinIdle))
	if !ok || !m.cfg.Ordered {
		return nil
	}
	return fmt.Errorf("streamconsumer: ordered group %s reads no new records: key %q %s at record %s, and %d records wait behind it; correct the cause, dead-letter that record, or let the handler return evtlog.Dead",
		m.cfg.Group, b.key, b.problem, b.first, b.behind)
}

// keyQueues has the deliveries that wait for an earlier one of their key, or for the end of a
// backoff. A key is busy from the moment one of its deliveries is ready until advance finds no
// further one. The lock of the workers guards it.
type keyQueues struct {
	queues map[string][]*delivery // by busy key
	// parked has the busy keys whose first delivery waits for its backoff.
	parked       map[string]*delivery
	count, bytes int       // of the deliveries in queues
	unparkAt     time.Time // the next parked delivery was due then, at the last unpark
}

func newKeyQueues() keyQueues {
	return keyQueues{queues: map[string][]*delivery{}, parked: map[string]*delivery{}}
}

// admit reports whether a delivery is ready. Otherwise it waits here.
func (k *keyQueues) admit(d *delivery) bool {
	queue, busy := k.queues[d.key]
	switch {
	case busy:
		k.insert(d, len(queue))
	case !d.due.IsZero():
		k.park(d)
	default:
		k.queues[d.key] = nil
		return true
	}
	return false
}

// park puts a delivery in front of its key, which waits until the delivery is due.
func (k *keyQueues) park(d *delivery) {
	k.insert(d, 0)
	k.parked[d.key] = d
}

func (k *keyQueues) insert(d *delivery, at int) {
	k.queues[d.key] = slices.Insert(k.queues[d.key], at, d)
	k.count++
	k.bytes += evtlog.Size(d.record.Fields)
}

// prepend puts deliveries back in front of their busy key.
func (k *keyQueues) prepend(key string, run []*delivery) {
	if len(run) == 0 {
		return
	}
	k.queues[key] = slices.Concat(run, k.queues[key])
	k.count += len(run)
	for _, d := range run {
		k.bytes += evtlog.Size(d.record.Fields)
	}
}

// advance returns the next delivery of a key. If none waits, it frees the key and returns nil.
func (k *keyQueues) advance(key string) *delivery {
	queue := k.queues[key]
	if len(queue) == 0 {
		delete(k.queues, key)
		return nil
	}
	k.queues[key] = queue[1:]
	k.count--
	k.bytes -= evtlog.Size(queue[0].record.Fields)
	return queue[0]
}

// advanceKey queues the next delivery of a key. The caller locks.
func (p *workers) advanceKey(key string) {
	if d := p.keys.advance(key); d != nil {
		p.enqueue(d)
	}
}

// keepsKey reports whether the key of an ended delivery waits for the loop's decision.
func (d *delivery) keepsKey() bool { return d.keyed && (d.err != nil || d.lost) }

// park queues a copy of an ended delivery in front of its key, until due.
func (p *workers) park(d delivery, due time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d.suspect = d.suspect && !d.handlerCalled()
	d.due = due
	d.uncounted = true
	d.err = nil
	p.keys.park(&d)
}

// unblock lets the key of an ended delivery continue without it.
func (p *workers) unblock(d *delivery) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d.keepsKey() {
		p.advanceKey(d.key)
		p.start()
	}
}

// unpark starts the parked deliveries that are due, if mayStart is true. It notes when the next one is due.
func (p *workers) unpark(now time.Time, mayStart bool) (started bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var next time.Time
	for key, d := range p.keys.parked {
		due := d.due
		if d.lost {
			due = now
		}
		switch {
		case mayStart && !due.After(now):
			delete(p.keys.parked, key)
			p.advanceKey(key)
			started = true
		case next.IsZero() || due.Before(next):
			next = due
		}
	}
	p.keys.unparkAt = next
	p.start()
	return started
}

// isParked reports whether a delivery of the record waits for its backoff.
func (p *workers) isParked(id evtlog.ID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.keys.parked {
		if d.record.ID == id {
			return true
		}
	}
	return false
}

// makeDue ends the backoff of a record's parked deliveries. The next unpark starts them.
func (p *workers) makeDue(id evtlog.ID, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.keys.parked {
		if d.record.ID == id {
			d.due = now
		}
	}
}

// blocker returns the key with the longest queue among those whose first delivery has failed, or
// started before stuckSince. ok is false if no key fails or hangs.
func (p *workers) blocker(stuckSince time.Time) (worst blockedKey, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	consider := func(d *delivery, problem string, behind int) {
		if !ok || behind > worst.behind || behind == worst.behind && d.record.ID.Less(worst.first) {
			worst, ok = blockedKey{d.key, problem, d.record.ID, behind}, true
		}
	}
	for key, d := range p.keys.parked {
		consider(d, "fails", len(p.keys.queues[key])-1)
	}
	for _, w := range p.busy {
		if d := w.current; d.started.Before(stuckSince) {
			consider(d, "hangs", len(p.keys.queues[d.key]))
		} else if !d.due.IsZero() {
			consider(d, "fails", len(p.keys.queues[d.key]))
		}
	}
	return worst, ok
}

// blockedKey describes a key whose first record holds up those behind it.
type blockedKey struct {
	key, problem string
	first        evtlog.ID
	behind       int
}

// In an ordered group with a handler of evtlog.Batched, a delivery takes along those that wait
// behind it in its key. They are its run: they join the same batch, and have its result.
//
//  1. Only first attempts form a run, and each of them occupies a worker's place.
//  2. After a failure the run returns to the front of its key, and has used an attempt. So its records
//     come again one by one, in order, behind the delivery that has failed.
//  3. Batched must be the handler itself. A function around it would not see the run, and a filter or
//     a router in it would be bypassed.

// isBatched reports whether evtlog.Batched has returned this handler. Its results are values of one
// method, so they share their code.
func isBatched(handler evtlog.Handler) bool {
	return reflect.ValueOf(handler).Pointer() == reflect.ValueOf(evtlog.Batched(nil)).Pointer()
}

// keyRun has the deliveries that share the handler call of an earlier one.
type keyRun struct {
	deliveries []*delivery
	// handled is how many of them the handler gets. The worker writes it.
	handled int
}

// mayShare reports whether a delivery can be in one batch with others of its key.
func (d *delivery) mayShare() bool {
	return d.keyed && d.item == "" && d.attempts == 1 && !d.suspect && !d.lost
}

// takeRun adds its run to a delivery that begins. It leaves places for the other keys that are ready. The caller locks.
func (p *workers) takeRun(d *delivery, now time.Time) {
	if !p.batched || !d.mayShare() {
		return
	}
	for range p.size - p.occupied() - len(p.ready) {
		queue := p.keys.queues[d.key]
		if len(queue) == 0 || !queue[0].mayShare() || p.isStale(queue[0], now) {
			return
		}
		next := p.keys.advance(d.key)
		next.started = now
		d.run.deliveries = append(d.run.deliveries, next)
		p.inRuns++
	}
}

// endRun ends the run of a delivery, or returns it to its key. keyFree is false if one of its
// records was lost. The caller locks.
func (p *workers) endRun(d *delivery) (keyFree bool) {
	run := d.run
	if len(run.deliveries) == 0 {
		return true
	}
	d.run = keyRun{}
	p.inRuns -= len(run.deliveries)
	handled := run.deliveries[:run.handled]
	if !d.keepsKey() {
		p.ended = append(p.ended, handled...)
		p.keys.prepend(d.key, run.deliveries[run.handled:])
		return !slices.ContainsFunc(handled, (*delivery).keepsKey)
	}
	interrupted := p.base.Err() != nil // the stop gives them back
	for _, other := range handled {
		other.uncounted = !interrupted
		if !interrupted {
			other.attempts++
		}
	}
	p.keys.prepend(d.key, run.deliveries)
	return true
}

// withRun returns the context for the handler call of a delivery. It runs on a worker. The run
// is cut before the first delivery that Redis has not counted.
func (m *member) withRun(ctx context.Context, d *delivery) context.Context {
	if len(d.run.deliveries) == 0 {
		return ctx
	}
	var further []evtlog.Delivery
	for _, next := range d.run.deliveries {
		if next.uncounted && m.countAttempt(ctx, next) != "" {
			break
		}
		m.countCall(next)
		further = append(further, m.describe(next))
	}
	d.run.handled = len(further)
	return keyrun.With(ctx, further)
}
