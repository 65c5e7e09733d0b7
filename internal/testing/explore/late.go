package explore

import "fmt"

// LateOrder switches parts of the Late model. The zero value is the right order.
type LateOrder struct {
	// These are right, too:

	// OneForeign makes the second member another program, which reads only the live stream.
	OneForeign bool
	// AllForeign makes both members such programs. Their group has no late stream: it skips
	// trimmed records, and the trim reports them.
	AllForeign bool

	// Wrong trims:

	// BareTrim removes entries and does nothing else.
	BareTrim bool
	// LeavePending leaves pending entries in the live stream.
	LeavePending bool
	// DropOwner moves pending entries without their owner.
	DropOwner bool
	// CheckThenTrim checks the group one step before the trim.
	CheckThenTrim bool
	// KeepPosition leaves a late group at its position in the live stream.
	KeepPosition bool

	// Wrong fills:

	// BlindFill adds records without checking what the late stream has now.
	BlindFill bool
	// CheckThenReturn checks that the group may return, and lets it return one step later.
	CheckThenReturn bool
	// ReturnUnread lets it return although records of its late stream are unread.
	ReturnUnread bool

	// LateFirst is a member that asks and acknowledges in the late stream first.
	LateFirst bool

	// ThreeRecords are appended, and not two.
	ThreeRecords bool
}

func (o LateOrder) records() uint8 {
	if o.ThreeRecords {
		return 3
	}
	return 2
}

// right reports whether no wrong order is switched on.
func (o LateOrder) right() bool {
	return o == LateOrder{OneForeign: o.OneForeign, AllForeign: o.AllForeign, ThreeRecords: o.ThreeRecords}
}

// Late explores a consumer group whose records are trimmed before it has handled them.
//
// Each trim, fill and return is one script, so it is one step here. Two members read, crash,
// freeze and acknowledge. The process with the archive crashes. Commands of dead connections
// arrive late.
//
// Invariants: no record is skipped. No record runs with two members at a time. No record is
// handled twice unless a member fails. The ids of the late stream only go up.
func Late(order LateOrder) Model[lateState] {
	return Model[lateState]{
		Init:   []lateState{{}},
		Next:   order.next,
		Broken: order.broken,
		Ended: func(s lateState) bool {
			if order.AllForeign {
				return s.position == s.top // pending entries without a body stay pending
			}
			return s.handled == span(0, order.records()) && s.pending == [2]pendingList{} && s.unread == 0
		},
	}
}

// owner says who has an entry pending: a member's number from 1, 0 for none. silent is true if
// that member has not touched the entry for MinIdle.
type owner struct {
	member uint8
	silent bool
}

type pendingList [4]owner

// The two streams of a group.
const (
	live = iota
	late
)

// lateState is a live stream, one group on it, and the group's late stream.
type lateState struct {
	top, trimmed uint8
	// position is the group's position in the live stream. If isLate is true, that position
	// is above every id, and the group reads its late stream.
	position uint8
	isLate   bool
	// filled is the newest id that the late stream ever had. unread are its records that no
	// member has read.
	filled uint8
	unread set
	// pending are the entries of the live and of the late stream.
	pending [2]pendingList

	handled set
	// reported is what the trim reported as skipped.
	reported set
	// failed is true if a member crashed or froze. Then records may be handled twice.
	failed bool
	fault  lateFault

	members [2]lateMember
	filler  struct{ doing, after, to uint8 }
	// seen is the group as CheckThenTrim saw it, one step before the trim.
	seen struct {
		taken, isLate bool
		position      uint8
		pending       pendingList
	}
	// These commands of dead connections may still arrive.
	lostFill struct{ after, to uint8 }
	lostAck  struct{ id, stream uint8 }
}

// lateFault is an invariant that a single step broke.
type lateFault uint8

const (
	repeated lateFault = 1 + iota
	misplaced
	disowned
)

var lateFaults = [...]string{
	repeated:  "repeated: a record is handled again although no member failed",
	misplaced: "misplaced: an entry is moved behind newer or unread ones",
	disowned:  "disowned: a member gives up an entry that is its own",
}

func (o LateOrder) broken(s lateState) string {
	if s.fault > 0 {
		return lateFaults[s.fault]
	}
	if !s.isLate && s.unread != 0 {
		return fmt.Sprintf("mixed: %s is unread in the late stream of a group that reads the live one", s.unread)
	}
	if a, b := s.members[0], s.members[1]; a.doing == running && b.doing == running && a.id == b.id {
		return fmt.Sprintf("parallel: record %d runs with both members", a.id)
	}
	if missing := span(0, s.top) &^ o.reachable(s); missing != 0 {
		return fmt.Sprintf("skipped: no member will ever receive %s", missing)
	}
	return ""
}

// reachable returns the records that were handled, or will be given to a member.
func (o LateOrder) reachable(s lateState) set {
	next := max(s.position, s.trimmed)
	if s.isLate {
		next = s.filled // the archive has what follows
	}
	records := s.handled | s.reported | s.unread | span(next, s.top)
	for id := range uint8(len(pendingList{})) {
		if s.pending[late][id].member > 0 || s.pending[live][id].member > 0 && (id > s.trimmed || o.AllForeign) {
			records |= 1 << id
		}
	}
	return records
}

func (o LateOrder) next(s lateState, step Step[lateState]) {
	if s.top < o.records() {
		next := s
		next.top++
		step(next, "writer: append", next.top)
	}
	o.trims(s, step)
	o.fills(s, step)
	s.timePasses(step)
	if f := s.lostFill; f.to > 0 {
		next := o.fill(s, f.after, f.to)
		next.lostFill.after, next.lostFill.to = 0, 0
		step(next, "a dead connection: fill", span(f.after, f.to))
	}
	if a := s.lostAck; a.id > 0 {
		next := s
		next.ack(a.stream, a.id)
		next.lostAck.id, next.lostAck.stream = 0, 0
		step(next, "a dead connection: XACK", a.id)
	}
	for i := range s.members {
		o.member(s, i, step)
	}
}

func (o LateOrder) trims(s lateState, step Step[lateState]) {
	if o.CheckThenTrim && !s.seen.taken {
		next := s
		next.seen.taken, next.seen.isLate, next.seen.position, next.seen.pending = true, s.isLate, s.position, s.pending[live]
		step(next, "trimmer: check the group")
		return
	}
	for through := s.trimmed + 1; through <= s.top; through++ {
		step(o.trim(s, through), "trimmer: trim through", through)
		if o.right() && !o.AllForeign && !s.isLate {
			step(o.move(s, s.pending[live], through, 1), "trimmer: move the oldest pending entry through", through)
		}
	}
}

// trim is trim.lua.
func (o LateOrder) trim(s lateState, through uint8) lateState {
	if o.AllForeign {
		s.reported |= span(s.position, max(s.position, through))
		s.position, s.trimmed = max(s.position, through), through
		return s
	}
	isLate, position, pending := s.isLate, s.position, s.pending[live]
	if o.CheckThenTrim {
		isLate, position, pending = s.seen.isLate, s.seen.position, s.seen.pending
		s.seen = lateState{}.seen
	}
	if !o.BareTrim && !isLate {
		if !o.LeavePending {
			s = o.move(s, pending, through, len(pending))
		}
		if position < through {
			s.isLate, s.filled = true, max(s.filled, position)
		}
	}
	s.trimmed = through
	return s
}

// move moves up to n pending entries to the late stream. A trim with many of them takes
// several steps.
func (o LateOrder) move(s lateState, pending pendingList, through uint8, n int) lateState {
	for id := s.trimmed + 1; id <= through && n > 0; id++ {
		if pending[id].member == 0 {
			continue
		}
		if id <= s.filled || s.unread != 0 {
			s.fault = misplaced
		}
		s.pending[live][id], s.filled = owner{}, id
		if o.DropOwner {
			s.unread |= 1 << id
		} else {
			s.pending[late][id] = pending[id]
		}
		n--
	}
	return s
}

// What the process with the archive is doing.
const (
	filling = 1 + iota
	returning
)

func (o LateOrder) fills(s lateState, step Step[lateState]) {
	next := s
	switch f := s.filler; f.doing {
	case filling:
		next.filler = lateState{}.filler
		step(o.fill(next, f.after, f.to), "archiver: fill", span(f.after, f.to))
		if s.lostFill.to == 0 {
			next.lostFill.after, next.lostFill.to = f.after, f.to
			step(next, "archiver: crash, its fill arrives later")
		}
	case returning:
		next.filler = lateState{}.filler
		next.isLate, next.position = false, f.after
		step(next, "archiver: let the group return to", f.after)
	default:
		for to := s.filled; s.isLate && to <= s.top; to++ {
			next.filler.doing, next.filler.after, next.filler.to = filling, s.filled, to
			step(next, "archiver: read", span(s.filled, to), "from the archive")
		}
		if o.CheckThenReturn && s.isLate && s.trimmed <= s.filled && s.unread == 0 {
			next.filler.doing, next.filler.after = returning, s.filled
			step(next, "archiver: see that everything behind", s.filled, "is live")
		}
	}
}

// fill is Log.Fill and Log.Return: it adds the records of (after, to], or lets the group return.
func (o LateOrder) fill(s lateState, after, to uint8) lateState {
	if !o.BlindFill && (!s.isLate || s.filled != after) {
		return s
	}
	if s.isLate && s.trimmed <= s.filled {
		if s.unread == 0 || o.ReturnUnread {
			s.isLate, s.position = false, s.filled
		}
		return s
	}
	s.unread |= span(max(after, s.filled), max(to, s.filled))
	s.filled = max(s.filled, to)
	return s
}
