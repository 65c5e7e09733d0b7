package explore

// lateMember is a member of the group in the Late model, and the entry that it works on.
type lateMember struct{ doing, id uint8 }

var memberNames = [...]string{"member a:", "member b:"}

// What a member is doing. It asks for its entry, and acknowledges it, in the live stream first
// and then in the late one: entries only move in that direction.
const (
	running = 1 + iota
	frozen
	askingAgain
	acking
	ackingAgain
)

// timePasses lets MinIdle pass for an entry that its owner does not work on.
func (s lateState) timePasses(step Step[lateState]) {
	for stream := range s.pending {
		for id, o := range s.pending[stream] {
			if o.member == 0 || o.silent {
				continue
			}
			if m := s.members[o.member-1]; int(m.id) == id && m.doing != frozen {
				continue
			}
			next := s
			next.pending[stream][id].silent = true
			step(next, "time: MinIdle without a sign of the owner of", id)
		}
	}
}

// ack is XACK, which ignores the owner.
func (s *lateState) ack(stream, id uint8) (counted bool) {
	counted = s.pending[stream][id].member > 0
	s.pending[stream][id] = owner{}
	return counted
}

func (o LateOrder) member(s lateState, i int, step Step[lateState]) {
	foreign := o.AllForeign || o.OneForeign && i == 1
	if s.members[i].doing == 0 {
		o.takes(s, i, foreign, step)
		return
	}
	o.works(s, i, foreign, step)
	crashes(s, i, step)
}

// takes offers every entry that a member can begin with.
func (o LateOrder) takes(s lateState, i int, foreign bool, step Step[lateState]) {
	me := uint8(i + 1)
	take := func(next lateState, stream int, id uint8, how string) {
		next.pending[stream][id] = owner{member: me}
		next.members[i] = lateMember{doing: running, id: id}
		if s.handled>>id&1 == 1 && !s.failed {
			next.fault = repeated
		}
		step(next, memberNames[i], how, id)
	}
	if id := max(s.position, s.trimmed) + 1; id <= s.top && (!s.isLate || o.KeepPosition && foreign) {
		next := s
		next.position = id
		take(next, live, id, "XREADGROUP gives")
	}
	for stream := range s.pending {
		for id, p := range s.pending[stream] {
			id := uint8(id)
			switch {
			case p.member == 0, stream == late && foreign, stream == live && id <= s.trimmed:
			case p.member == me:
				take(s, stream, id, "read its own pending entry")
			case p.silent:
				take(s, stream, id, "XAUTOCLAIM takes over")
			}
		}
	}
	if first := s.unread.least(1); first != 0 && !foreign {
		next := s
		next.unread &^= first
		take(next, late, first.max(), "XREADGROUP of the late stream gives")
	}
}

// works is the next step of a member that has an entry.
func (o LateOrder) works(s lateState, i int, foreign bool, step Step[lateState]) {
	m, me, name := s.members[i], uint8(i+1), memberNames[i]
	again := m.doing == askingAgain || m.doing == ackingAgain
	stream := uint8(live)
	if again != o.LateFirst {
		stream = late
	}
	next := s
	next.members[i] = lateMember{}
	switch m.doing {
	case running:
		step(next, name, "the handler fails")
		next.members[i] = lateMember{doing: frozen, id: m.id}
		next.failed = true
		step(next, name, "freeze")
		next = s
		next.handled |= 1 << m.id
		next.members[i] = lateMember{doing: acking, id: m.id}
		step(next, name, "the handler returns")
	case frozen, askingAgain:
		switch p := &next.pending[stream][m.id]; {
		case p.member == me && !(stream == late && foreign):
			*p = owner{member: me}
			next.members[i] = lateMember{doing: running, id: m.id}
			step(next, name, "wake:", m.id, "is still its own")
		case !again:
			next.members[i] = lateMember{doing: askingAgain, id: m.id}
			step(next, name, "wake:", m.id, "is not in the first stream")
		default:
			if !foreign && (s.pending[live][m.id].member == me || s.pending[late][m.id].member == me) {
				next.fault = disowned
			}
			step(next, name, "wake:", m.id, "was taken over")
		}
	default:
		counted := next.ack(stream, m.id)
		if !counted && !again && !foreign {
			next.members[i] = lateMember{doing: ackingAgain, id: m.id}
		}
		// A foreign member cannot acknowledge an entry that was moved to the late stream, so
		// the entry is handled once more.
		next.failed = next.failed || !counted && foreign
		step(next, name, "XACK", m.id)
	}
}

// crashes ends a member. Its last acknowledgement may arrive later.
func crashes(s lateState, i int, step Step[lateState]) {
	m := s.members[i]
	s.members[i] = lateMember{}
	s.failed = true
	step(s, memberNames[i], "crash")
	if (m.doing == acking || m.doing == ackingAgain) && s.lostAck.id == 0 {
		s.lostAck.id = m.id
		if m.doing == ackingAgain {
			s.lostAck.stream = late
		}
		step(s, memberNames[i], "crash, its XACK arrives later")
	}
}
