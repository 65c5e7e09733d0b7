package explore

// trim is trim.lua. It trims up to any id that is not above the published watermark.
func (o ForgetOrder) trim(s forgetState, step Step[forgetState]) {
	for through := uint8(1); through <= s.now.published; through++ {
		next := s
		v := &next.now
		newest := (v.stream & span(0, through)).max()
		if newest == 0 {
			continue
		}
		if !v.isLate {
			if moved := v.pending & span(0, through); moved != 0 {
				v.pendingLater, v.pending, v.filled = v.pendingLater|moved, v.pending&^moved, moved.max()
			}
			if v.position < newest {
				v.isLate, v.filled = true, max(v.filled, v.position)
			}
		}
		v.trimmed = max(v.trimmed, newest)
		v.stream &^= span(0, through)
		step(next, "archiver: trim through", through)
	}
}

// fill reads from the archive, and then runs fill.lua.
func (o ForgetOrder) fill(s forgetState, step Step[forgetState]) {
	next := s
	if !s.filler.busy {
		if s.now.isLate {
			next.filler.busy, next.filler.after, next.filler.to = true, s.now.filled, max(s.now.trimmed, s.now.filled)
			next.filler.records = (s.archived & span(s.now.filled, s.now.trimmed)).least(1)
			step(next, "archiver: read for the late group", next.filler.records)
		}
		return
	}
	next.filler = forgetState{}.filler
	step(next, "archiver: crash")
	v := &next.now
	switch {
	case !v.isLate || v.filled != s.filler.after:
	case s.filler.records != 0:
		v.unread |= s.filler.records
		v.filled = s.filler.records.max()
	case v.unread == 0 && v.trimmed <= s.filler.to:
		v.isLate, v.position = false, s.filler.to
	}
	step(next, "archiver: fill", s.filler.records)
}

// member reads the next record, and handles pending ones in any order.
func (o ForgetOrder) member(s forgetState, step Step[forgetState]) {
	for id := uint8(1); id <= s.minted; id++ {
		next := s
		next.handled |= 1 << id
		switch {
		case (s.now.pending&s.now.stream)>>id&1 == 1:
			next.now.pending &^= 1 << id
		case s.now.pendingLater>>id&1 == 1:
			next.now.pendingLater &^= 1 << id
		default:
			continue
		}
		step(next, "member: handle and acknowledge", id)
	}
	next := s
	if first := s.now.unread.least(1); first != 0 {
		next.now.unread &^= first
		next.now.pendingLater |= first
		step(next, "member: XREADGROUP of the late stream gives", first)
		return
	}
	if first := (s.now.stream & span(s.now.position, o.records())).least(1); first != 0 && !s.now.isLate {
		next.now.pending |= first
		next.now.position = first.max()
		step(next, "member: XREADGROUP gives", first)
	}
}

// read reads one record at a time: from the archive up to the highest watermark that the reader
// knows or that is published, and from the stream above it.
func (o ForgetOrder) read(s forgetState, step Step[forgetState]) {
	next := s
	if s.reader.asks {
		next.reader.asks, next.reader.known = false, s.watermark
		step(next, "reader: connect, ask the archive for its watermark", s.watermark)
		return
	}
	from, to := s.now.stream, o.records()
	if archived := max(s.now.published, s.reader.known); s.reader.at < archived {
		from, to = s.archived, archived
	}
	if first := (from & span(s.reader.at, to)).least(1); first != 0 {
		next.reader.at, next.reader.seen = first.max(), s.reader.seen|first
		step(next, "reader: read", first)
	}
}
