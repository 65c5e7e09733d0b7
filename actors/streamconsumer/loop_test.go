package streamconsumer

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestNextStep(t *testing.T) {
	t.Parallel()
	all := facts{room: true, pending: true, claimDue: true, turns: turns{backlogAllowed: true}}
	after := func(f *facts, s step) {
		f.turns.tookBacklogStep(s)
		f.turns.tookNewStep()
	}
	for _, c := range []struct {
		name   string
		change func(*facts)
		want   step
	}{
		{"a reply is received before anything else", func(f *facts) { f.unread, f.stopping, f.paused = true, true, true }, stepNew},
		{"a stop comes before a pause", func(f *facts) { f.stopping, f.paused = true, true }, stepStop},
		{"a pause waits for the handlers", func(f *facts) { f.paused, f.busy = true, true }, stepWait},
		{"and rests then", func(f *facts) { f.paused = true }, stepPause},
		{"full workers are waited for", func(f *facts) { f.room = false }, stepWait},
		{"nothing is read beside a last attempt", func(f *facts) { f.suspects = needQuiet }, stepWait},
		{"suspects need no room", func(f *facts) { f.suspects, f.room = needStart, false }, stepSuspects},
		{"what was pending at the connect comes first", func(f *facts) { f.pendingFirst, f.turns.backlogAllowed = true, false }, stepPending},
		{"later pending records let new ones in between", func(f *facts) { f.turns.tookBacklogStep(stepPending) }, stepNew},
		{"a claim follows pending records", func(f *facts) { after(f, stepPending) }, stepClaim},
		{"but not within a pass", func(f *facts) { after(f, stepPending); f.inPass = true }, stepPending},
		{"retried dead letters need not wait for its end", func(f *facts) { after(f, stepPending); f.inPass, f.redrive = true, true }, stepRedrive},
		{"they follow a claim", func(f *facts) { after(f, stepClaim); f.redrive = true }, stepRedrive},
		{"pending records follow them", func(f *facts) { after(f, stepRedrive); f.redrive = true }, stepPending},
		{"claimed records come before the next claim", func(f *facts) { after(f, stepClaim) }, stepPending},
		{"a claim comes before new records", func(f *facts) { f.pending = false }, stepClaim},
		{"retries continue at the limit", func(f *facts) { f.atLimit = true }, stepPending},
		{"new records do not", func(f *facts) { f.atLimit, f.turns.backlogAllowed = true, false }, stepHold},
		{"nothing is due", func(f *facts) { f.pending, f.claimDue = false, false }, stepNew},
	} {
		f := all
		c.change(&f)
		if got := f.next(); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
}

// failingAtOnce returns a journal whose handler fails for one record, which is due again at once.
func failingAtOnce(id evtid.ID) *journal {
	return &journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == id {
			return evtlog.RetryAfter(0, errors.New("never"))
		}
		return nil
	}}
}

// awaitHandled waits until a journal has a record.
func (w *world) awaitHandled(j *journal, what string, id evtid.ID) {
	w.t.Helper()
	wait.For(w.t, what+" is handled", func() bool { return j.times(id) > 0 })
}

func TestRetriesLeaveTurnsToClaimsAndRedrives(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(2)
	w.abandon("dead", 1)
	j := failingAtOnce(ids[1])
	w.start("a", j.handle, forever)
	w.awaitHandled(j, "the failing record", ids[1])
	w.age(ids[0])
	w.awaitHandled(j, "the record of the dead member", ids[0])
	w.awaitHandled(j, "the retried dead letter", w.redrive(1)[0])
	w.awaitHandled(j, "a new record", w.append(1)[0])
}

func TestFailingKeyLeavesTurnsToOtherWork(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	bad := w.appendKeys(1, 1)[0]
	j := failingAtOnce(bad)
	w.start("", j.handle, ordered(1), forever)
	w.awaitHandled(j, "the failing record", bad)
	w.awaitHandled(j, "a new record of another key", w.append(1)[0])
	w.awaitHandled(j, "the retried dead letter", w.redrive(1)[0])
}

// The only worker never rests, so the member reads nothing. Retries continue nevertheless.
func TestBacklogOfOneKeyLeavesTurnsToTheRetriesOfAnother(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(8, 2)
	first, bad, last := ids[0], ids[1], ids[6]
	var running atomic.Pointer[testMember]
	retryIsQueued := func() bool {
		m := running.Load()
		return m != nil && m.current.Load().workers.load(time.Time{}).queued > 0
	}
	j := &journal{then: func(ctx context.Context, d evtlog.Delivery) error {
		if d.ID == bad || d.ID == first && d.Attempts == 1 {
			return evtlog.RetryAfter(0, errors.New("not yet"))
		}
		for d.ID != first && !retryIsQueued() && ctx.Err() == nil {
			wait.Pace(time.Millisecond)
		}
		return nil
	}}
	running.Store(w.start("", j.handle, ordered(1), forever))
	w.awaitHandled(j, "the end of the backlog", last)
}

func TestFailingRedriveLeavesTurnsToOtherWork(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	left := w.append(1)[0]
	w.abandon("dead", 1)
	bad := w.redrive(1)[0]
	j := failingAtOnce(bad)
	w.start("a", j.handle, forever)
	w.awaitHandled(j, "the retried dead letter", bad)
	w.age(left)
	w.awaitHandled(j, "the record of the dead member", left)
	w.awaitHandled(j, "a new record", w.append(1)[0])
}

func TestMemberHandlesWhatItHasClaimedBeforeItClaimsMore(t *testing.T) {
	t.Parallel()
	const count = 4
	w := newWorld(t)
	ids := w.append(3 * count)
	w.abandon("dead", len(ids))
	w.ageAll()
	calls := countingReads()
	j := &journal{then: func(_ context.Context, d evtlog.Delivery) error {
		place := slices.Index(ids, d.ID)
		if got, want := int(calls.claims.Load()), place/count+1; got != want {
			t.Errorf("record %d was handled after %d claims, want %d", place, got, want)
		}
		return nil
	}}
	w.start("a", j.handle, calls.option, with(func(c *Config) { c.FetchSize = count }))
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
}

func TestOutcome(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		a    attempt
		want outcome
	}{
		{"handled", attempt{attempts: 1, max: 3}, acknowledge},
		{"handled while stopping", attempt{interrupted: true, attempts: 1, max: 3}, acknowledge},
		{"handled, but lost meanwhile", attempt{lost: true, attempts: 1, max: 3}, leave},
		{"failed", attempt{failed: true, attempts: 1, max: 3}, retry},
		{"failed while stopping", attempt{failed: true, interrupted: true, attempts: 3, max: 3}, release},
		{"failed, but lost meanwhile", attempt{lost: true, failed: true, attempts: 3, max: 3}, leave},
		{"dead at the first attempt", attempt{failed: true, dead: true, attempts: 1, max: -1}, deadLetter},
		{"dead while stopping", attempt{failed: true, dead: true, interrupted: true, attempts: 1, max: 3}, deadLetter},
		{"dead, but lost meanwhile", attempt{lost: true, failed: true, dead: true, attempts: 1, max: 3}, leave},
		{"failed at the last attempt", attempt{failed: true, attempts: 3, max: 3}, deadLetter},
		{"failed often, any number is allowed", attempt{failed: true, attempts: 300, max: -1}, retry},
	} {
		if got := c.a.outcome(); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
}

func TestReadAlone(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		attempts, limit int
		want            bool
	}{
		{0, 10, false}, {1, 10, false}, {2, 10, true}, {9, 10, true},
		{1, 3, false}, {2, 3, true},
		{1, 2, true}, // the redelivery is the last attempt
		{1, 1, true},
		{1, -1, false}, {2, -1, true},
	} {
		if got := readAlone(c.attempts, c.limit); got != c.want {
			t.Errorf("readAlone(%d, %d) = %v", c.attempts, c.limit, got)
		}
	}
}

func pendingOf(attempts int, ns ...int) (page []redislog.PendingEntry) {
	for _, id := range tids(ns...) {
		page = append(page, redislog.PendingEntry{ID: id, Attempts: attempts})
	}
	return page
}

// A deadly record at the head of a run must not use up the attempts of those behind it,
// whatever the limit is.
func TestNeighboursOfPoisonRecordKeepAnAttempt(t *testing.T) {
	t.Parallel()
	free := func(evtid.ID) bool { return false }
	for limit := 2; limit <= 12; limit++ {
		page := pendingOf(1, 1, 2, 3)
		for page[0].Attempts < limit { // then it is dead-lettered
			first := planReads(evtid.ID{}, page, limit, free)[0]
			for i := range first.records {
				page[i].Attempts++
			}
		}
		for _, e := range page[1:] {
			if e.Attempts >= limit {
				t.Errorf("limit %d: a record behind the deadly one has used up %d attempts without a turn", limit, e.Attempts)
			}
		}
	}
}

func TestPlanReads(t *testing.T) {
	t.Parallel()
	foreign := []redislog.PendingEntry{{Raw: "5-0", Attempts: 1}}
	late := []redislog.PendingEntry{{ID: tid(1), Attempts: 1, InCatchUp: true}, {ID: tid(2), Attempts: 1, InCatchUp: true}}
	busy := func(id evtid.ID) bool { return id == tid(7) || id == tid(8) }
	for _, c := range []struct {
		name string
		page []redislog.PendingEntry
		want []pendingRead
	}{
		{"empty", nil, nil},
		{"one read", pendingOf(1, 1, 2, 3), []pendingRead{{records: pendingOf(1, 1, 2, 3)}}},
		{"old ones alone", pendingOf(2, 1, 2), []pendingRead{
			{records: pendingOf(2, 1)}, {after: tid(1), records: pendingOf(2, 2)},
		}},
		{"an old one in between", slices.Concat(pendingOf(1, 1), pendingOf(2, 2), pendingOf(1, 3, 4)), []pendingRead{
			{records: pendingOf(1, 1)}, {after: tid(1), records: pendingOf(2, 2)}, {after: tid(2), records: pendingOf(1, 3, 4)},
		}},
		{"busy ones are left out", pendingOf(1, 6, 7, 8, 9), []pendingRead{
			{records: pendingOf(1, 6)}, {after: tid(8), records: pendingOf(1, 9)},
		}},
		{"one read for each stream", slices.Concat(late, pendingOf(1, 3)), []pendingRead{
			{inCatchUp: true, records: late}, {after: tid(2), records: pendingOf(1, 3)},
		}},
		{"a position that no id has is no cursor", slices.Concat(pendingOf(2, 1), foreign, pendingOf(1, 2)), []pendingRead{
			{records: pendingOf(2, 1)}, {after: tid(1), records: slices.Concat(foreign, pendingOf(1, 2))},
		}},
	} {
		if got := planReads(evtid.ID{}, c.page, 10, busy); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
	}
}

// Another member may have taken records since they were listed.
func TestMatchLeavesOutWhatWasNotPlanned(t *testing.T) {
	t.Parallel()
	var records []redislog.Entry
	for _, id := range tids(2, 3, 5) {
		e := redislog.Entry{}
		e.ID = id
		records = append(records, e)
	}
	found, attempts := pendingRead{records: pendingOf(1, 1, 2, 3)}.match(records)
	if len(found) != 2 || found[1].ID != tid(3) || !slices.Equal(attempts, []int{2, 2}) {
		t.Errorf("%v, %v", found, attempts)
	}
}

func TestBlockUntil(t *testing.T) {
	t.Parallel()
	now := time.Unix(1000, 0)
	for _, c := range []struct {
		name string
		due  []time.Time
		want time.Duration
	}{
		{"nothing due", nil, time.Second},
		{"unset times", []time.Time{{}, {}}, time.Second},
		{"due later than block", []time.Time{now.Add(time.Minute)}, time.Second},
		{"the earliest counts", []time.Time{now.Add(700 * time.Millisecond), {}, now.Add(200 * time.Millisecond)}, 200 * time.Millisecond},
		{"overdue: no wait", []time.Time{now.Add(-time.Hour), now.Add(time.Hour)}, 0},
		{"almost due: not now", []time.Time{now.Add(time.Nanosecond)}, time.Millisecond},
		{"rounded up", []time.Time{now.Add(49*time.Millisecond + 1)}, 50 * time.Millisecond},
	} {
		if got := blockUntil(now, time.Second, c.due...); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

func TestReadingAheadNeedsABacklogAndQuickHandlers(t *testing.T) {
	t.Parallel()
	now := time.Unix(1000, 0)
	for _, c := range []struct {
		name   string
		change func(*member, *load)
		want   bool
	}{
		{"a backlog and quick handlers", func(*member, *load) {}, true},
		{"the stream is read up", func(m *member, _ *load) { m.reads.full = false }, false},
		{"slow handlers", func(m *member, _ *load) { m.reads.batchTime = quickBelow }, false},
		{"one that takes longer than the others", func(_ *member, l *load) { l.running, l.started = 1, now.Add(-quickBelow) }, false},
		{"large records", func(m *member, _ *load) { m.reads.batchBytes, m.conn.maxBytes = 1<<20, 2<<20 }, false},
		{"a single attempt each", func(m *member, _ *load) { m.cfg.MaxDeliveries = 1 }, false},
	} {
		m, l := &member{Consumer: &Consumer{cfg: Config{FetchSize: 100}}, reads: newReads{full: true}}, load{}
		c.change(m, &l)
		if got := m.isQuick(l, now); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

// While the result of a handler was not checked, its record is not acknowledged: if the next one
// ended the process, both would be blamed.
func TestResultIsAcknowledgedBeforeSuspectStarts(t *testing.T) {
	t.Parallel()
	cfg := Config{Workers: 4, MaxDeliveries: 3}.withDefaults()
	m := newMember(t.Context(), t.Context(), &Consumer{cfg: cfg, ports: ports{lease: leasesOf(nil), rnd: func() float64 { return 0 }}})
	m.health.report = func(error) {}
	m.workers.add([]*delivery{{suspect: true, attempts: 3}})
	if got := m.nextStep(time.Now()); got != stepSuspects {
		t.Errorf("without a result the next step is %d, want %d", got, stepSuspects)
	}
	m.workers.ended = []*delivery{{}}
	if got := m.nextStep(time.Now()); got != stepWait {
		t.Errorf("with one it is %d, want %d", got, stepWait)
	}
}

func TestWhereAGroupIsCreated(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		start    evtlog.Start
		previous *evtid.ID
		want     redislog.StartAt
	}{
		{"new, from the head", evtlog.FromOldest, nil, redislog.Oldest()},
		{"new, from now on", evtlog.FromNew, nil, redislog.Newest()},
		{"deleted before it had finished anything", evtlog.FromNew, &evtid.ID{}, redislog.Oldest()},
		{"deleted", evtlog.FromNew, new(tid(5)), redislog.AfterID(tid(5), tid(7))},
	} {
		if got := startAt(c.start, c.previous, tid(7)); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestRestartPointOfAGroup(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		now  redislog.GroupState
		want evtid.ID
	}{
		{"without an archive", redislog.GroupState{Finished: tid(8)}, tid(8)},
		{"some is archived", redislog.GroupState{Finished: tid(8), Archived: tid(7)}, tid(7)},
		{"it began with new records", redislog.GroupState{Finished: tid(8), BeganNew: tid(8), Archived: tid(7)}, tid(8)},
	} {
		if got := restartPoint(c.now); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestSpans(t *testing.T) {
	t.Parallel()
	s := spanOf(append(tids(5, 3, 9), evtid.ID{}))
	if s.After != tid(3).Prev() || s.To != tid(9) {
		t.Errorf("of three: %v", s)
	}
	if got := union(s, spanOf(tids(4))); got != s {
		t.Errorf("one in between makes it %v", got)
	}
	if got := union(spanOf(tids(12)), s); got.After != s.After || got.To != tid(12) {
		t.Errorf("one above makes it %v", got)
	}
	if got := union(spanOf(nil), s); got != s || !spanOf(nil).Empty() {
		t.Errorf("with nothing: %v", got)
	}
}

func TestRetriesAreDueInOrder(t *testing.T) {
	t.Parallel()
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	var r retries
	r.put(tid(1), 1, at(1), at(30))
	r.put(tid(2), 1, at(1), at(10))
	r.put(tid(3), 1, at(1), at(20))
	r.put(tid(2), 1, at(5), at(15)) // failed again
	if got := r.next(); !got.Equal(at(15)) {
		t.Errorf("next = %s", got)
	}
	if first := r.firstFailed(tid(2)); !first.Equal(at(1)) || !r.firstFailed(tid(9)).IsZero() {
		t.Errorf("first failed at %s", first)
	}
	r.remove(tid(3))
	if got := r.takeDue(at(25)); !slices.Equal(got, tids(2)) {
		t.Errorf("due = %v", got)
	}
	if r.waits(tid(2), at(25)) || !r.waits(tid(1), at(25)) || len(r.takeDue(at(25))) != 0 {
		t.Error("a record that is due waits, or is due twice")
	}
	if got := r.ids(); len(got) != 2 {
		t.Errorf("ids = %v, want the one that waits and the one at work", got)
	}
}

// A handler can return between the loop's collection of results and its next read.
func TestOnlyAttemptIsAcknowledgedBeforeTheNextRead(t *testing.T) {
	t.Parallel()
	m := &member{Consumer: &Consumer{cfg: Config{MaxDeliveries: 1}.withDefaults()}}
	if m.hasRoom(load{idle: true, ended: 1}, time.Now()) || !m.hasRoom(load{idle: true}, time.Now()) {
		t.Error("want room only once the ended delivery is finished")
	}
}

// No timer of a member runs out during a test: a busy machine could cause that at any moment. A test
// causes an expiry by one of the actions in this file, and waits for its effects with settle.

// never is the length of MinIdle, of leases and of timeouts.
const never = time.Hour

// settle returns when the running members have finished all that the group can give them, and their
// acknowledgements, counters and events are out. left are the records that stay pending, in order.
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
	group, err := w.log.Group(testGroup).LiveInfo(w.t.Context())
	return err == nil && !group.Lagging && !group.LastDelivered.Less(last) && w.redriven()
}

// idleReader counts the reads of new records that a member sends while it has nothing else to do.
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

// startPeer starts a member, and returns when it has looked for the records of dead members.
func (w *world) startPeer(handler evtlog.Handler, opts ...option) *testMember {
	w.t.Helper()
	calls := countingReads()
	m := w.start("peer", handler, append(slices.Clone(opts), calls.option)...)
	wait.For(w.t, "the peer has finished a claim", func() bool { return calls.claims.Load() > 1 })
	return m
}

// age makes pending records idle for MinIdle, so that a member takes them over.
func (w *world) age(ids ...evtid.ID) {
	for _, e := range w.pending() {
		key := w.stream.Key()
		if e.InCatchUp {
			key = w.stream.CatchUpStream(testGroup)
		}
		if slices.Contains(ids, e.ID) {
			w.server.Do("XCLAIM", key, testGroup, e.Consumer, "0", e.ID.Entry(), "IDLE", "3600000", "JUSTID")
		}
	}
}

// ageAll is age for all pending records.
func (w *world) ageAll() { w.age(pendingIDs(w.pending())...) }

// expireLeases ends all leases at the server.
func (w *world) expireLeases() {
	for _, lease := range w.server.List("KEYS", redislog.LeaseKey(w.stream, "*")) {
		w.server.Do("DEL", lease)
	}
}

// renew is the renewal that comes every third of MinIdle.
func (m *testMember) renew() error {
	wait.For(m.t, "the member has started", func() bool { return m.current.Load() != nil })
	return m.current.Load().renew(wait.Context(m.t))
}

// wantRenewed lets MinIdle pass for records that the member holds, and fails unless a renewal keeps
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

// missRenewals makes the last renewal of the member's records MinIdle old, as a freeze does.
func (m *testMember) missRenewals() {
	m.current.Load().workers.each(func(d *delivery) { d.claimedAt = d.claimedAt.Add(-never) })
}

// awaitHeld waits until so many handlers run, and so many records wait for one.
func (m *testMember) awaitHeld(running, queued int) {
	m.t.Helper()
	wait.For(m.t, "the member holds its records", func() bool {
		s := m.Stats()
		return s.Running == running && s.Queued == queued
	})
}
