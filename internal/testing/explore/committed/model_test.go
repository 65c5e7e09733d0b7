package committed

import (
	"fmt"
	"math/bits"
	"slices"
	"strconv"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/explore"
)

const maxID = 4

// set is a set of record IDs, 1 to maxID. The ID 0 means "none".
type set uint8

func only(id uint8) set              { return 1 << id &^ 1 }
func (s set) has(id uint8) bool      { return s&only(id) != 0 }
func (s set) through(id uint8) set   { return s & (2<<id - 1) }
func (s set) above(id uint8) set     { return s &^ s.through(id) }
func (s set) between(a, b uint8) set { return s.above(a).through(b) }
func (s set) first() uint8           { return uint8(bits.TrailingZeros8(uint8(s))) % 8 }
func (s set) last() uint8            { return uint8(max(bits.Len8(uint8(s))-1, 0)) }
func (s set) count() int             { return bits.OnesCount8(uint8(s)) }

func (s set) String() string {
	var ids []int
	for ; s != 0; s = s.above(s.first()) {
		ids = append(ids, int(s.first()))
	}
	return fmt.Sprint(ids)
}

type phase uint8

const (
	ready phase = iota
	checking
	diverged
)

// Redis is one copy of the data in Redis. The zero value is a wiped server.
type redis struct {
	// The stream key. DEL removes these fields.
	entries       set
	lastID        uint8
	marker, group bool
	position      uint8

	// The other keys of the stream.
	epoch      uint8
	sameServer bool // the stored replication id is that of the running server
	phase      phase
	published  uint8
	trimMark   uint8
	undo       set
	once       uint8 // the value of the only idempotency key

	// leased contains the IDs that this copy has given to a writer. It is used only with noReservation.
	leased set
}

type archiverStep uint8

const (
	idle archiverStep = iota
	toAppend
	toPublish
	toReadWatermark
	toCompare
	toPerform
)

type archiver struct {
	next           archiverStep
	epoch, prev, w uint8
	run            set
	// plan contains the remaining steps of a recovery, followed by zeros.
	plan [5]recovery.Step
}

func (a archiver) rank() int {
	return int(a.plan[0])<<40 | int(a.next)<<32 | int(a.epoch)<<24 | int(a.prev)<<16 | int(a.w)<<8 | int(a.run)
}

type state struct {
	redis, other redis // clients reach Redis; other is a snapshot, a replica or a deposed primary
	hasOther     bool
	faults       uint8
	archive      set
	stored       uint8 // the group's position in the archive
	reserved     set   // the IDs that writers have reserved in the archive
	archivers    [2]archiver

	// The plain append whose replies are lost: its current ID, and the epoch in which it was sent.
	retryID, retryEpoch uint8

	// With Commit: the record that the member has read and holds, and the epoch of that read.
	held, heldEpoch uint8

	// History, for the invariants.
	used, reused, retried, keyed, conditional, handled set
	parent                                             [maxID + 1]uint8 // the IfLast of a conditional record
	broken                                             uint8
}

const (
	sawUncommitted = iota + 1
	sawOutOfOrder
	undoneAfterAck
)

// config is a scenario, and the rules that are switched off.
type config struct {
	ids, faults                      uint8
	commit                           bool
	keyed, conditional, retry, group bool // the workload, besides plain appends
	splitBrain                       bool // clients switch between two primaries at any time
	onlyRestarts                     bool // Redis never loses data

	noReadBound, noServerCheck, noMarker, noPublishCheck, noGuardCheck, noRecoveryCheck bool
	noCompare, noUndo, noKeyRestore, noTrimMark, noSetID, noPositionCap, noRetryProof   bool
	noReleaseCheck, noBlockChain, noReservation                                         bool

	// wantOrder and wantNoUndo demand what the protocol does not promise without Commit.
	wantOrder, wantNoUndo bool
}

type step = explore.Step[state]

// intact reports whether the stored epoch is current.
func (c *config) intact(r redis) bool {
	return r.epoch != 0 && (r.sameServer || c.noServerCheck) && (r.marker || c.noMarker)
}

// check is the model's counterpart of state.lua.
func (c *config) check(r redis) redislog.State {
	s := redislog.State{Phase: phases[r.phase], Published: ids[r.published]}
	switch {
	case c.intact(r):
		s.Epoch = strconv.Itoa(int(r.epoch))
	case r.epoch == 0 || !r.marker && !c.noMarker:
		s.Phase = redislog.Missing
	case r.phase == ready:
		s.Phase = redislog.Checking
	}
	return s
}

func (c *config) isReady(r redis) bool { return c.check(r).Ready() }

// phases and ids translate the model's compact values for package recovery.
var (
	phases = []redislog.Phase{ready: redislog.Ready, checking: redislog.Checking, diverged: redislog.Diverged}
	ids    = func() (ids [maxID + 1]evtid.ID) {
		for i := 1; i <= maxID; i++ {
			ids[i] = ids[i-1].Next()
		}
		return ids
	}()
)

// freshEpoch stands for a random value; normalize renames it.
const freshEpoch = 7

// normalize merges states that differ only in the names of epochs and the order of the archivers.
func (c *config) normalize(s state) state {
	if s.faults == c.faults && !c.splitBrain {
		s.other, s.hasOther = redis{}, false
	}
	const ended = 3
	for _, r := range []*redis{&s.redis, &s.other} {
		if r.epoch != 0 && !c.intact(*r) {
			r.epoch = ended + 1 // no check can return the old value again
		}
	}
	current, other := s.redis.epoch, s.other.epoch
	for _, e := range []*uint8{&s.redis.epoch, &s.other.epoch, &s.archivers[0].epoch, &s.archivers[1].epoch, &s.retryEpoch, &s.heldEpoch} {
		switch *e {
		case 0, ended + 1:
		case current:
			*e = 1
		case other:
			*e = 2
		default:
			*e = ended
		}
	}
	if s.retryEpoch == ended {
		s.retryEpoch = 0
	}
	if s.heldEpoch == ended && !c.noReleaseCheck {
		s.held, s.heldEpoch = 0, 0
	}
	for i, a := range s.archivers { // an archiver whose next step must fail is as good as idle
		rejected := a.next == toAppend && a.prev != s.archive.last() && !c.noBlockChain
		stale := a.next != toAppend && a.epoch == ended && !c.noPublishCheck && !c.noRecoveryCheck
		if rejected || stale {
			s.archivers[i] = archiver{}
		}
	}
	if s.archivers[0].rank() < s.archivers[1].rank() {
		s.archivers[0], s.archivers[1] = s.archivers[1], s.archivers[0]
	}
	return s
}

func (c *config) next(s state, report step) {
	emit := func(n state, words ...any) { report(c.normalize(n), words...) }
	c.appends(s, emit)
	if c.retry {
		c.retries(s, emit)
	}
	for i, a := range s.archivers {
		n := s
		if what := c.archiverStep(&n, i); what != "" {
			emit(n, "archiver:", what, a.run|n.archivers[i].run)
		}
		if a.next == toAppend && a.run.count() > 1 && s.archive.last() == a.prev {
			n = s
			n.archive |= only(a.run.first())
			n.archivers[i] = archiver{}
			emit(n, "archiver: the archive stores only the first block of", a.run)
		}
		if w := s.archive.last(); c.noBlockChain && a.next == toAppend && a.run.has(w) {
			n = s
			n.archive |= a.run.above(w)
			n.archivers[i] = archiver{}
			emit(n, "archiver: the archive rejects the first block of", a.run, "and accepts the block after", w)
		}
		if a.next != idle {
			n = s
			n.archivers[i] = archiver{}
			emit(n, "archiver: crashes")
		}
	}
	if r := s.redis; c.isReady(r) && r.trimMark < r.published {
		n := s
		n.redis.trimMark, n.redis.entries = r.published, r.entries.above(r.published)
		emit(n, "retention: trims through", r.published)
	}
	if c.group {
		c.consumer(s, emit)
	}
	c.faultSteps(s, emit)
}

// xadd is the plain append: it checks no epoch, and creates the stream key.
func (r *redis) xadd(id uint8) { r.entries, r.lastID = r.entries|only(id), id }

// view is the log as evtlog reads it: the archive up to the trim mark, and Redis above it.
func (s *state) view() set {
	return s.archive.through(s.redis.trimMark) | s.redis.entries.above(s.redis.trimMark)
}

// isFree reports whether a writer may generate an ID.
func (s *state) isFree(id uint8) bool { return !s.reserved.has(id) && !s.redis.leased.has(id) }

// generate returns the state in which a writer has given a free ID to a new append.
func (c *config) generate(s state, id uint8) state {
	if c.noReservation {
		s.redis.leased |= only(id)
	} else {
		s.reserved |= only(id)
	}
	s.reused |= s.used & only(id)
	s.used |= only(id)
	return s
}

func (c *config) appends(s state, emit step) {
	for id := s.redis.lastID + 1; id <= c.ids; id++ {
		if !s.isFree(id) {
			continue
		}
		n := c.generate(s, id)
		n.redis.xadd(id)
		emit(n, "writer: plain append", id)
		if !c.isReady(s.redis) && !c.noGuardCheck {
			continue
		}
		n.redis.undo |= only(id)
		if c.keyed && s.redis.once == 0 {
			k := n
			k.keyed |= only(id)
			k.redis.once = id
			emit(k, "writer: append with the idempotency key", id)
		}
		if c.conditional {
			n.conditional |= only(id)
			n.parent[id] = s.view().last()
			emit(n, "writer: append", id, "with IfLast", n.parent[id])
		}
	}
}

// retries is the publisher with one record whose replies are all lost.
func (c *config) retries(s state, emit step) {
	r, id := s.redis, s.retryID
	var epoch uint8
	if c.isReady(r) {
		epoch = r.epoch
	}
	sameEpoch := epoch != 0 && epoch == s.retryEpoch
	switch {
	case id == 0:
	case r.entries.has(id) || s.archive.has(id):
		return
	case id < s.archive.last(): // proof by the archive
	case r.lastID < id:
		if !sameEpoch {
			s.retryEpoch = 0
		}
		s.redis.xadd(id)
		emit(s, "publisher: resends", id)
		return
	case !sameEpoch && !c.noRetryProof:
		return
	}
	for id++; id <= c.ids; id++ {
		if !s.isFree(id) {
			continue
		}
		n := c.generate(s, id)
		n.retried |= only(id)
		n.retryID, n.retryEpoch = id, epoch
		emit(n, "publisher: sends its record as", id, "and the request is lost")
		if r.lastID < id {
			n.redis.xadd(id)
			emit(n, "publisher: sends its record as", id, "and the reply is lost")
		}
	}
}

// archiverStep takes the next step of archiver i, and returns its description, or "" if there is no work.
func (c *config) archiverStep(s *state, i int) string {
	a, r := &s.archivers[i], &s.redis
	current := c.intact(*r) && r.epoch == a.epoch
	switch a.next {
	case idle:
		return c.begin(s, a)
	case toAppend:
		if s.archive.last() != a.prev {
			*a = archiver{}
			return "the archive rejects"
		}
		s.archive |= a.run
		*a = archiver{next: toPublish, epoch: a.epoch, prev: a.prev, w: a.run.last()}
		return "the archive stores"
	case toPublish:
		what := "fails to publish"
		if (current || c.noPublishCheck) && r.published == a.prev {
			r.published, r.undo = a.w, r.undo.above(a.w)
			what = "publishes the watermark"
		}
		*a = archiver{}
		return what
	case toReadWatermark:
		a.next, a.w = toCompare, s.archive.last()
		return "reads the archive's watermark"
	}
	if !current && !c.noRecoveryCheck || r.published != a.prev {
		*a = archiver{}
		return "abandons the recovery"
	}
	return c.recoveryStep(s, a)
}

func (c *config) begin(s *state, a *archiver) string {
	r := &s.redis
	switch run := r.entries.above(r.published); {
	case !c.isReady(*r):
		r.phase = phase(slices.Index(phases, recovery.FirstPhase(c.check(*r).Phase)))
		r.epoch, r.sameServer, r.marker = freshEpoch, true, true
		*a = archiver{next: toReadWatermark, epoch: r.epoch, prev: r.published}
		return "begins an epoch"
	case recovery.Needed(c.check(*r), ids[s.archive.last()]): // a batch read now would be rejected
		*a = archiver{next: toReadWatermark, epoch: r.epoch, prev: r.published}
		return "finds the archive ahead"
	case run != 0:
		*a = archiver{next: toAppend, epoch: r.epoch, prev: r.published, run: run}
		return "reads"
	}
	return ""
}

func (c *config) recoveryStep(s *state, a *archiver) string {
	r := &s.redis
	archived := s.archive.between(a.prev, a.w)
	if a.next == toCompare {
		same := r.entries.between(a.prev, a.w) == archived
		if c.noCompare {
			same = r.entries.has(a.w) || archived == 0
		}
		a.next = toPerform
		copy(a.plan[:], recovery.Plan(phases[r.phase], same))
		return "compares Redis with the archive"
	}
	step := a.plan[0]
	copy(a.plan[:], a.plan[1:])
	a.plan[len(a.plan)-1] = 0
	switch step {
	case recovery.Diverge:
		r.phase, r.epoch, a.epoch = diverged, freshEpoch, freshEpoch
		if !c.noSetID {
			r.lastID = max(r.lastID, a.w)
		}
		if !c.noTrimMark {
			r.trimMark = max(r.trimMark, a.w)
		}
		return "raises the last id and the trim mark"
	case recovery.Undo:
		if !c.noUndo {
			if c.wantNoUndo && r.entries&r.undo.above(a.w) != 0 {
				s.broken = undoneAfterAck
			}
			r.entries &^= r.undo.above(a.w)
			if r.undo.has(r.once) {
				r.once = 0
			}
		}
		r.undo = 0
		return "rolls back"
	case recovery.RestoreKeys:
		if id := (archived & s.keyed).last(); id != 0 && !c.noKeyRestore {
			r.once = id
		}
		return "restores idempotency keys"
	case recovery.RestoreGroups:
		if r.phase == diverged {
			r.group, r.position = c.group, min(s.stored, a.w)
		}
		return "restores the group"
	case recovery.Finish:
	}
	r.published, r.undo, r.phase = a.w, r.undo.above(a.w), ready
	*a = archiver{}
	return "finishes the recovery"
}

func (c *config) consumer(s state, emit step) {
	n := s
	if what, id := c.memberStep(&n); what != "" {
		emit(n, "group:", what, id)
	}
	if c.isReady(s.redis) && s.redis.group {
		s.stored = min(s.redis.position, s.redis.published)
		if c.noPositionCap {
			s.stored = s.redis.position
		}
		emit(s, "group: stores position", s.stored)
	}
}

// memberStep takes the member's next step. Without Commit a read is a plain XREADGROUP, which checks nothing.
func (c *config) memberStep(s *state) (what string, id uint8) {
	r := &s.redis
	holds := c.commit && !c.noReadBound
	id = s.held
	read := redislog.State{Phase: redislog.Ready, Epoch: strconv.Itoa(int(s.heldEpoch))}
	if c.noReleaseCheck {
		read = c.check(*r)
	}
	verdict := recovery.Hold(read, c.check(*r), ids[id])
	switch {
	case !r.group, holds && !c.isReady(*r):
		return "", 0
	case id == 0:
		id = s.view().above(r.position).first()
		if id == 0 {
			return "", 0
		}
		if holds {
			s.held, s.heldEpoch = id, r.epoch
			return "reads and holds", id
		}
	case verdict == recovery.Discard:
		s.held, s.heldEpoch = 0, 0
		return "discards", id
	case verdict == recovery.Wait:
		return "", 0
	}
	s.held, s.heldEpoch = 0, 0
	r.position = id
	s.handled |= only(id)
	if (c.commit || c.wantOrder) && s.archive.through(id)&^s.handled != 0 {
		s.broken = sawOutOfOrder
	}
	if c.commit && !s.archive.has(id) {
		s.broken = sawUncommitted
	}
	return "handles", id
}

func (c *config) faultSteps(s state, emit step) {
	swapped := s
	swapped.redis, swapped.other = s.other, s.redis
	if s.hasOther && c.splitBrain {
		emit(swapped, "REDIS: clients reach the other primary")
	}
	if !s.hasOther && !c.onlyRestarts {
		n := s
		n.other, n.hasOther = s.redis, true
		n.other.sameServer = false
		emit(n, "REDIS: a snapshot is saved, or a replica stops following")
	}
	if s.faults == c.faults {
		return
	}
	s.faults++
	n := s
	n.redis.sameServer = false
	emit(n, "REDIS: restarts with all data")
	if c.onlyRestarts {
		return
	}
	if s.hasOther {
		swapped.faults++
		emit(swapped, "REDIS: the other copy takes over")
		swapped.other, swapped.hasOther = redis{}, false
		emit(swapped, "REDIS: the other copy takes over, and the old one is discarded")
	}
	n = s
	n.redis = redis{}
	emit(n, "REDIS: FLUSHALL")
	r := &s.redis
	r.entries, r.lastID, r.marker, r.group, r.position = 0, 0, false, false, 0
	emit(s, "REDIS: DEL of the stream key")
}

func (c *config) broken(s state) string {
	r := s.redis
	switch {
	case s.broken == sawUncommitted:
		return "a handler received a record that is not archived"
	case s.broken == sawOutOfOrder:
		return "a group passed an archived record"
	case s.broken == undoneAfterAck:
		return "recovery removed a record that Redis had accepted"
	case s.archive&s.reused != 0:
		return "one archived record confirms two appends with equal IDs"
	case (s.archive & s.keyed).count() > 1:
		return "an idempotency key wrote twice"
	case (s.archive & s.retried).count() > 1:
		return "the publisher's own retry wrote twice"
	}
	for id := uint8(1); id <= c.ids; id++ {
		if (s.archive & s.conditional).has(id) && s.parent[id] != s.archive.through(id-1).last() {
			return "IfLast overlooked a record, or depends on a lost one"
		}
	}
	if c.isReady(r) {
		switch {
		case s.view().through(r.published) != s.archive.through(r.published):
			return "a read up to the published watermark differs from the archive"
		case r.lastID < r.published:
			return "a ready stream accepts ids below the watermark"
		case r.once != 0 && !s.view().has(r.once) && !c.noUndo:
			return "an idempotency key names a lost record"
		}
	}
	return c.settles(s)
}

// settles checks progress: from any state, one new archiver and the group finish all work.
func (c *config) settles(s state) string {
	s.archivers = [2]archiver{}
	plain := s.redis.entries.above(s.archive.last()) &^ s.keyed &^ s.conditional
	for steps := 0; c.archiverStep(&s, 0) != ""; steps++ {
		if steps > 20 {
			return "recovery does not end"
		}
	}
	for what := "start"; what != ""; {
		what, _ = c.memberStep(&s)
	}
	switch {
	case plain&^s.archive != 0:
		return "a plain record above the watermark is never archived"
	case c.onlyRestarts && s.used != s.archive:
		return "a harmless restart lost a record"
	case c.group && s.archive&^s.handled != 0 && !c.noReleaseCheck:
		return "the group never receives an archived record"
	}
	return ""
}

func (c config) explore() explore.Result {
	start := state{redis: redis{epoch: 1, sameServer: true, marker: true, group: c.group}}
	return explore.Explore(explore.Model[state]{Init: []state{start}, Next: c.next, Broken: c.broken, Ended: func(state) bool { return true }})
}
