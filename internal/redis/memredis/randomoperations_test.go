package memredis_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// operations are the steps of a workload. A step is chosen in proportion to its weight.
var operations = []struct {
	weight int
	run    func(*workload)
}{
	{6, (*workload).append}, {6, (*workload).appendAtomically}, {5, (*workload).recoverStream},
	{3, (*workload).readByKey}, {1, (*workload).readStream}, {1, (*workload).useSnapshots},
	{5, (*workload).archive}, {4, (*workload).trim}, {2, (*workload).acceptForeignTrim}, {2, (*workload).erase},
	{4, (*workload).createGroup}, {4, (*workload).administerGroup}, {2, (*workload).readGroup}, {9, (*workload).catchUp},
	{10, (*workload).consume}, {4, (*workload).reassignPending}, {4, (*workload).handleFailures}, {3, (*workload).redrive},
	{2, (*workload).savePositions}, {2, (*workload).restorePositions}, {2, (*workload).useLease},
	{3, (*workload).actAsAnotherProgram}, {1, (*workload).injectFault},
}

// runRandomOperations runs one sequence of calls of redislog.
func runRandomOperations(p *pair, s seed) {
	p.reset(s)
	w := newWorkload(p, s)
	defer w.client.Close()
	var weighted []func(*workload)
	for _, op := range operations {
		for range op.weight {
			weighted = append(weighted, op.run)
		}
	}
	for range 10 {
		for range 20 {
			w.group = pick(w.Rand, "g", "g", "g", "h", "h", foreignGroup)
			w.member = pick(w.Rand, "m", "m", "n")
			pick(w.Rand, weighted...)(w)
		}
		p.compareState()
	}
	w.takeWriterNumbers() // last, because the table of 1,024 numbers is slow to compare
	p.compareState()
	w.log.Delete(w.ctx)
	p.compareState()
}

// workload calls redislog roughly as evtlog's actors do, but in random order and sometimes with stale
// arguments. It ignores errors, because the pair has already checked that both servers reject the call.
//
// TTLs and idle times follow the servers' real clocks, so they must be whole hours; see roundToHours.
// Ids, delays and retry pauses follow the simulated clock.
type workload struct {
	*rand.Rand
	ctx    context.Context
	pair   *pair
	client *redislog.Client
	log    *redislog.Log
	writer *redislog.Writer
	now    time.Time

	// group and member are the subject of the current step.
	group, member string
	// ids contains all ids that were allocated, oldest first.
	ids []evtid.ID
	// archived, watermark and positions are the contents of the simulated archive.
	archived  []evtlog.Record
	watermark evtid.ID
	positions map[string]redislog.Position
}

// foreignGroup is created by another program, and therefore has no catch-up stream.
const foreignGroup = "foreign"

func newWorkload(p *pair, s seed) *workload {
	w := &workload{Rand: s.rand(), ctx: p.t.Context(), pair: p, now: time.Date(2025, 5, 1, 9, 0, 0, 0, time.UTC)}
	w.newID()
	w.restartServer()
	m := &mirror{pair: p, hashes: map[string]string{}}
	client, err := redislog.Open(w.ctx, redislog.Config{Dialer: m.dial, DialTimeout: time.Hour, CommandTimeout: time.Hour})
	w.must(err)
	w.client = client
	w.log = client.Log(pick[evtlog.StreamName](w.Rand, "q/s", "q/s", "q/s", "adopted"))
	w.must(w.log.Create(w.ctx))
	for _, group := range []string{"g", "h", foreignGroup} {
		w.group = group
		w.createGroup()
	}
	w.writer, err = w.log.NewWriter(w.ctx)
	w.must(err)
	return w
}

func (w *workload) must(err error) {
	if err != nil {
		w.pair.fail("%v", err)
	}
}

func (w *workload) do(words ...string) { w.pair.run(words) }

func (w *workload) oneIn(n int) bool { return w.IntN(n) == 0 }

// oneOf runs one of the actions.
func (w *workload) oneOf(actions ...func()) { pick(w.Rand, actions...)() }

func (w *workload) count() int { return pick(w.Rand, 1, 2, 5, 1000) }

func (w *workload) key() string { return pick(w.Rand, "a", "a", "ab", "é%") }

func (w *workload) delay() time.Duration { return time.Duration(w.IntN(20)) * time.Millisecond }

// storeClock makes the servers' simulated time equal to w.now.
func (w *workload) storeClock() {
	w.pair.run(
		[]string{"SET", "test:seconds", strconv.FormatInt(w.now.Unix(), 10)},
		[]string{"SET", "test:microseconds", strconv.Itoa(w.now.Nanosecond() / 1000)},
	)
}

// restartServer changes the simulated replication ID.
func (w *workload) restartServer() {
	w.do("SET", "test:replication", fmt.Sprintf("role:master\r\nmaster_replid:%x\r\n", w.Uint64()))
	w.storeClock()
}

// newID advances the clock and allocates an ID. Sequence numbers differ in length, because scripts
// compare IDs as text.
func (w *workload) newID() evtid.ID {
	w.now = w.now.Add(time.Duration(w.IntN(1500)) * time.Microsecond)
	id := evtid.AtOrBelow(uint64(w.now.UnixMilli()), pick[uint64](w.Rand, 0, 9, 4096, 4194303))
	if len(w.ids) > 0 {
		id = evtid.Later(id, w.ids[len(w.ids)-1].Next())
	}
	w.ids = append(w.ids, id)
	return id
}

func (w *workload) recentID() evtid.ID { return pick(w.Rand, w.ids[max(len(w.ids)-15, 0):]...) }

// pendingEntry returns a pending entry of the group, or a made-up entry.
func (w *workload) pendingEntry() redislog.PendingEntry {
	pending, _ := w.log.Group(w.group).Pending(w.ctx, evtid.ID{}, 4, "", 0)
	return pick(w.Rand, append(pending, redislog.PendingEntry{ID: w.recentID(), Consumer: w.member})...)
}

func (w *workload) record(id evtid.ID) evtlog.Record {
	return evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("key", w.key()), evtlog.F("v", pick(w.Rand, "", "007", "\x00\xff\r\n"))}}
}

func (w *workload) append() {
	records := []evtlog.Record{w.record(w.newID()), w.record(w.newID())}
	if w.oneIn(30) {
		// A burst makes scripts stop at their work limits. Its records have no key, because keyprune.lua
		// takes a random sample from an index of more than 500 members.
		for range pick(w.Rand, 60, 350) {
			records = append(records, evtlog.Record{ID: w.newID()})
		}
	}
	for _, r := range records {
		w.writer.Append(r.ID, r.Fields)
	}
	w.must(w.writer.Flush())
	for _, r := range records {
		w.writer.ReceiveAppend(r.ID)
	}
	w.storeClock()
}

// appendAtomically sends two appends in one script call.
func (w *workload) appendAtomically() { w.sendAtomic(w.newAtomic(), w.newAtomic()) }

// sendAtomic retries the appends whose replies ask for that, at most twice.
func (w *workload) sendAtomic(appends ...*redislog.AtomicRequest) {
	verified := map[*redislog.AtomicRequest]redislog.Verification{}
	for try := 0; try < 3 && len(appends) > 0; try++ {
		for _, a := range appends {
			w.writer.AppendAtomic(a, verified[a], evtid.ID{})
		}
		w.must(w.writer.Flush())
		var again []*redislog.AtomicRequest
		for _, a := range appends {
			reply, _ := w.writer.ReceiveAtomic(a)
			if reply.Outcome == redislog.Verify || reply.Outcome == redislog.Behind {
				verified[a] = reply.Verification
				again = append(again, a)
			}
		}
		appends = again
		for _, a := range appends {
			v := verified[a]
			v.Last.ID = w.lastID(a.Key)
			verified[a] = v
		}
	}
}

func (w *workload) newAtomic() *redislog.AtomicRequest {
	a := &redislog.AtomicRequest{Key: pick(w.Rand, "", w.key()), Records: []evtlog.Record{w.record(w.newID()), w.record(w.newID())}}
	last := &a.Records[1]
	if w.oneIn(8) {
		last.ID = w.recentID() // the script must roll back the first record
	}
	if w.oneIn(2) {
		newest := w.lastID(a.Key)
		a.IfLast = new(pick(w.Rand, newest, newest, w.recentID()))
	}
	if w.oneIn(2) {
		return a
	}
	a.IdempotencyKey = strconv.Itoa(w.IntN(6))
	a.Tag = wire.NewIdempotencyTag(a.Key, a.IdempotencyKey, a.Records)
	a.Window = time.Hour
	last.Fields = append(last.Fields, a.Tag.Field())
	return a
}

// lastID returns the newest ID of a key among the recent records, or that of the stream if key is "".
func (w *workload) lastID(key string) evtid.ID {
	page, _ := w.log.PageBefore(w.ctx, evtid.ID{}, evtid.Max, 10)
	for _, r := range page {
		if key == "" || r.Key() == key {
			return r.ID
		}
	}
	return evtid.ID{}
}

func (w *workload) readByKey() {
	window := evtlog.Window{After: pick(w.Rand, evtid.ID{}, w.recentID()), To: evtid.Max, Limit: w.count(), Reverse: w.oneIn(2)}
	w.log.ReadPage(w.ctx, redislog.PageQuery{Key: w.key(), Window: window, SkipArchived: w.oneIn(4)})
	w.log.KeyIndex().Prune(w.ctx)
}

func (w *workload) readStream() {
	w.log.Count(w.ctx, redislog.Span{After: w.recentID(), To: evtid.Max}, w.count(), 1000)
	w.log.Info(w.ctx)
	w.log.Summary(w.ctx)
	w.log.Empty(w.ctx)
	w.log.MaxMemory(w.ctx)
	w.client.Streams(w.ctx, pick(w.Rand, "", "q"))
	w.writer.Lookup(w.recentID())
	w.writer.Probe()
}

func (w *workload) useSnapshots() {
	erasures, _ := w.log.Erasures(w.ctx)
	if w.oneIn(2) {
		w.log.Snapshots().Erase(w.ctx, []string{w.key()})
	}
	w.log.Snapshots().Set(w.ctx, w.key(), "state", erasures, time.Hour)
	w.log.Snapshots().Get(w.ctx, w.key())
}

func (w *workload) archive() {
	if state := w.state(); !state.Ready() || state.Published != w.watermark {
		w.recoverStream()
	}
	batch, _ := w.log.ReadBatch(w.ctx, w.watermark, pick(w.Rand, 3, 1000, 1000))
	if len(batch.Records) == 0 {
		return
	}
	w.archived = append(w.archived, batch.Records...)
	w.watermark = batch.Records[len(batch.Records)-1].ID
	if w.oneIn(6) {
		w.injectFault()
	}
	w.log.PublishWatermark(w.ctx, batch.State, w.watermark)
}

func (w *workload) trim() {
	through := w.recentID()
	if !w.watermark.IsZero() {
		through = evtid.Earlier(through, w.watermark)
	}
	w.oneOf(
		func() { w.log.TrimThrough(w.ctx, through, w.watermark) },
		func() { w.log.TrimExpired(w.ctx, through, w.watermark) },
		func() { w.log.TrimErased(w.ctx, []evtid.ID{through}, w.watermark) },
	)
}

func (w *workload) acceptForeignTrim() {
	w.consume()
	through := w.pendingEntry().ID
	w.do("XTRIM", w.log.Stream().Key(), "MINID", through.Next().Entry())
	if w.oneIn(2) {
		w.client.ArchivedLog(w.log.Stream()).Group(w.group).ClaimIdle(w.ctx, w.member, time.Hour, &redislog.ClaimCursor{}, w.count())
	}
	w.log.AcceptRemovals(w.ctx, w.state())
	w.log.CatchUp().RequestRestore(w.ctx)
	w.log.CatchUp().RestorePending(w.ctx, redislog.PendingRestore{
		In: w.state(), Requests: 1, OnLost: func(notice.Lost) {},
		Fetch: func(_ context.Context, id evtid.ID) (evtlog.Record, bool, error) {
			return evtlog.Record{ID: id}, !w.oneIn(4), nil
		},
	})
	w.log.Epoch().Info(w.ctx)
}

func (w *workload) erase() {
	key := w.key()
	w.log.GroupCopies().RejectRunningFills(w.ctx)
	w.log.GroupCopies().DropUnread(w.ctx, w.recentID())
	copies, _ := w.log.GroupCopies().Matching(w.ctx, func(r evtlog.Record) bool { return r.Key() == key })
	for _, c := range copies {
		w.log.GroupCopies().Remove(w.ctx, c)
	}
	w.log.Groups().EraseFailures(w.ctx)
}

func (w *workload) createGroup() {
	if w.group == foreignGroup {
		w.do("XGROUP", "CREATE", w.log.Stream().Key(), foreignGroup, "0")
		return
	}
	start := pick(w.Rand, redislog.Oldest(), redislog.Newest(), redislog.AfterID(w.recentID(), w.recentID()))
	w.log.Group(w.group).Create(w.ctx, start)
}

func (w *workload) administerGroup() {
	w.oneOf(
		func() { w.log.Group(w.group).Seek(w.ctx, w.recentID(), w.watermark, false) },
		func() { w.log.Group(w.group).SeekBack(w.ctx, w.recentID()) },
		func() { w.log.Group(w.group).SetPaused(w.ctx, w.oneIn(2)) },
		func() { w.log.SetEntityMark(w.ctx, w.oneIn(2)) },
		func() { w.log.Group(w.group).SetDelay(w.ctx, w.delay(), w.oneIn(2)) },
	)
	if w.oneIn(10) {
		w.log.Group(w.group).Delete(w.ctx)
	}
}

func (w *workload) readGroup() {
	w.log.Group(w.group).Check(w.ctx, w.recentID())
	w.log.Group(w.group).PeekPending(w.ctx, redislog.Span{To: evtid.Max}, w.count())
	w.log.Group(w.group).NextDue(w.ctx, w.delay())
	w.log.Group(w.group).Members(w.ctx)
	w.log.Group(w.group).Signals(w.ctx)
}

// catchUp fills the catch-up streams of lagging groups from the archive, which takes a transaction.
func (w *workload) catchUp() {
	lagging, _ := w.log.CatchUp().LaggingGroups(w.ctx)
	if w.oneIn(6) {
		w.log.GroupCopies().RejectRunningFills(w.ctx)
	}
	for _, g := range lagging {
		missing := slices.DeleteFunc(slices.Clone(w.archived), func(r evtlog.Record) bool {
			return !g.Filled.Less(r.ID) || g.Trimmed.Less(r.ID)
		})
		if len(missing) == 0 {
			w.group = g.Group
			w.consume() // a group returns only after it has read its catch-up stream
			w.log.CatchUp().Return(w.ctx, g, g.Trimmed)
		} else {
			w.log.CatchUp().Fill(w.ctx, g, missing[:min(len(missing), pick(w.Rand, 5, 100, 100))])
		}
	}
}

func (w *workload) consume() {
	if w.group == foreignGroup {
		w.do("XREADGROUP", "GROUP", foreignGroup, w.member, "COUNT", strconv.Itoa(w.count()), "STREAMS", w.log.Stream().Key(), ">")
		w.do("XACK", w.log.Stream().Key(), foreignGroup, w.pendingEntry().ID.Entry())
		return
	}
	reader, err := w.log.Group(w.group).NewReader(w.ctx, w.member)
	w.must(err)
	defer reader.Close()
	var entries []redislog.Entry
	w.oneOf(
		func() { entries, _ = reader.ReadNew(1000, 0) },
		func() { entries, _ = reader.ReadNew(w.count(), time.Millisecond) },
		func() { entries, _, _ = reader.ReadDue(w.count(), w.delay()) },
		func() { entries, _ = reader.ReadPending(w.oneIn(2), evtid.ID{}, w.count()) },
	)
	acknowledgedPercent := pick(w.Rand, 0, 50, 100)
	for _, e := range entries {
		if w.IntN(100) < acknowledgedPercent {
			reader.Ack(e.ID)
		}
	}
	reader.FlushAcks()
	state, _ := reader.State()
	w.log.Group(w.group).AckIn(w.ctx, state, w.recentID())
	reader.Heartbeat()
}

func (w *workload) reassignPending() {
	e := w.pendingEntry()
	ids := []evtid.ID{e.ID, w.recentID()}
	w.log.Group(w.group).Release(w.ctx, e.Consumer, ids, 2*time.Hour)
	w.oneOf(
		func() { w.log.Group(w.group).Renew(w.ctx, e.Consumer, ids) },
		func() { w.log.Group(w.group).CountDelivery(w.ctx, e.Consumer, e.ID) },
		func() { w.log.Group(w.group).RemoveMember(w.ctx, e.Consumer, pick(w.Rand, "", "successor"), time.Hour) },
		func() {
			w.log.Group(w.group).ClaimIdle(w.ctx, w.member, time.Hour, &redislog.ClaimCursor{}, w.count())
		},
	)
}

func (w *workload) handleFailures() {
	e := w.pendingEntry()
	for range 2 {
		change := redislog.FailureChange{ID: e.ID, Finished: w.oneIn(5), Text: "100% wrong\n\xff", Backoff: w.delay()}
		w.log.Group(w.group).NoteFailures(w.ctx, e.Consumer, []redislog.FailureChange{change})
		w.oneOf(
			func() { w.log.Group(w.group).RequestRetry(w.ctx, e.ID) },
			func() { w.log.Group(w.group).PruneFailures(w.ctx) },
			func() { w.log.Group(w.group).ReleasePending(w.ctx, e.ID, w.recentID()) },
			func() {
				w.log.Group(w.group).WriteDeadLetter(w.ctx, w.record(e.ID), func(context.Context) error { return nil })
			},
		)
	}
}

func (w *workload) redrive() {
	w.log.Group(w.group).AddRedrive(w.ctx, w.recentID(), w.record(w.recentID()), pick(w.Rand, 10, 1000))
	w.log.Lease(redislog.RedriveLease(w.group)).Acquire(w.ctx, w.member, time.Hour)
	redrives, _ := w.log.Group(w.group).Redrives(w.ctx, nil, w.count())
	for _, r := range redrives {
		w.oneOf(
			func() { w.log.Group(w.group).CountRedrive(w.ctx, r.Item, w.member) },
			func() { w.log.Group(w.group).RequestRetry(w.ctx, r.Record.ID) },
			func() { w.log.Group(w.group).RemoveRedrive(w.ctx, r.Item) },
		)
	}
}

func (w *workload) state() redislog.State {
	state, _ := w.log.Epoch().State(w.ctx)
	return state
}

// recoverStream runs the steps of a recovery, which a restart sometimes interrupts.
func (w *workload) recoverStream() {
	state, err := w.log.Epoch().Begin(w.ctx, w.state(), redislog.Checking)
	if err != nil {
		return
	}
	if w.oneIn(10) {
		w.restartServer()
	}
	if w.oneIn(3) {
		state, _, _ = w.log.Epoch().Diverge(w.ctx, state, w.watermark, false)
		w.log.Epoch().Undo(w.ctx, state, w.watermark)
		for _, r := range w.archived[max(len(w.archived)-5, 0):] {
			only := func(yield func(evtlog.Record, error) bool) { yield(r, nil) }
			w.log.IdempotencyKeys().Restore(w.ctx, state, only, func(evtid.ID) time.Duration { return time.Hour })
		}
	}
	w.log.Epoch().DeleteRevived(w.ctx, state, pick(w.Rand, nil, nil, []evtid.ID{w.watermark}))
	w.log.Epoch().PublishTombstones(w.ctx, state, w.watermark, w.watermark)
	w.log.IdempotencyKeys().SetMissing(w.ctx, state, pick(w.Rand, w.watermark, evtid.ID{}, evtid.ID{}, evtid.ID{}))
	w.log.Epoch().FinishRecovery(w.ctx, state, w.watermark, redislog.Settings{Archive: pick(w.Rand, "", "a", "a"), Window: time.Hour})
}

func (w *workload) savePositions() {
	current, _ := w.log.Positions().Read(w.ctx, w.state(), []string{"g", "h"})
	w.positions = current.Groups
	w.log.Positions().SwapVersion(w.ctx, w.state(), pick(w.Rand, current.Version, current.Version, w.recentID()), w.recentID())
}

func (w *workload) restorePositions() {
	r := redislog.Restore{Next: w.recentID(), Records: map[evtid.ID]evtlog.Record{}}
	r.Prev, _ = w.log.Positions().Version(w.ctx)
	r.Erasures, _ = w.log.Erasures(w.ctx)
	for _, record := range w.archived {
		r.Records[record.ID] = record
	}
	switch w.IntN(8) {
	case 0:
		r.Delete = []string{w.group}
	case 1:
		r.Postponed = w.positions
	default:
		r.Groups = w.positions
	}
	w.log.Positions().Restore(w.ctx, w.state(), r)
}

func (w *workload) useLease() {
	w.log.Lease("work").Acquire(w.ctx, w.member, pick(w.Rand, time.Hour, 2*time.Hour))
	w.oneOf(
		func() { w.log.Lease("work").Release(w.ctx, w.member) },
		func() { w.do("PEXPIRE", redislog.LeaseKey(w.log.Stream(), "work"), "36000000") }, // as if the clock had gone back
	)
}

func (w *workload) takeWriterNumbers() {
	for range 3 {
		number, err := w.client.TakeWriterNumber(w.ctx, pick(w.Rand, 0, 0, 1))
		w.must(err)
		w.now = w.now.Add(w.delay())
		w.storeClock()
		pick(w.Rand, func() { number.Renew(w.ctx) }, func() { number.Lease.Release(w.ctx) })()
	}
}

func (w *workload) actAsAnotherProgram() {
	live := w.log.Stream().Key()
	w.oneOf(
		func() { w.do("XADD", live, w.newID().Entry(), "key", pick(w.Rand, "a", "", "a\x00")) },
		func() { w.do("XADD", live, fmt.Sprint(w.now.UnixMilli(), "-123456789"), "key", "a") }, // not a valid record id
		func() { w.do("XTRIM", live, "MAXLEN", "5") },
		func() { w.do("XDEL", live, w.recentID().Entry(), w.recentID().Entry()) },
		func() {
			w.do("XGROUP", "SETID", live, w.group, w.newID().Entry())
			w.log.Group(w.group).Check(w.ctx, w.recentID())
		},
	)
}

func (w *workload) injectFault() {
	w.oneOf(
		w.restartServer,
		w.reconnectWriter,
		func() { w.do("DEL", w.log.Stream().Key()) },
		func() { // Redis comes back with older data
			w.do("DEL", w.log.Stream().Key(), w.log.Stream().Archived())
			w.do("XADD", w.log.Stream().Key(), w.recentID().Entry(), "key", "a")
		},
		func() { w.do("DEL", w.log.Stream().CatchUpStream(w.group)) },
		func() { w.do("SET", w.log.Stream().CatchUpStream(w.group), "wrong type") },
		func() {
			w.do("FLUSHALL")
			w.restartServer()
		},
	)
}

// reconnectWriter fences the writer's connection, which then still sends an append.
func (w *workload) reconnectWriter() {
	next, err := w.log.NewWriter(w.ctx)
	w.must(err)
	next.Fence(w.writer.Token())
	w.sendAtomic(w.newAtomic())
	w.writer.Close()
	w.writer = next
}
