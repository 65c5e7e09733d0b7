package explore

// ForgetOrder switches parts of the Forget model. The zero value is the right order.
type ForgetOrder struct {
	// Reader adds a reader of archive and stream. It cannot go back, so it asks the archive
	// for its watermark on each new connection.
	Reader bool
	// Twice lets the server forget twice.
	Twice bool
	// TwoArchivers run at the same time. One may be slow, or dead with an append that arrives
	// later.
	TwoArchivers bool
	// ThreeRecords are appended, and not two.
	ThreeRecords bool

	// Wrong orders:

	// NoCompare publishes the archive's watermark without sending groups back.
	NoCompare bool
	// AnyServer publishes records although they were read before the server came back.
	AnyServer bool
	// PublishOthers publishes what another archiver appended.
	PublishOthers bool
	// NewestLeft assumes that no record is missing below the newest one that is left in the
	// stream.
	NewestLeft bool
	// StayAhead does not move a group back that has read newer records than the missing ones.
	StayAhead bool
	// TrustServer is a reader that does not ask the archive on a new connection.
	TrustServer bool
	// AppendMeanwhile appends records to the archive while the server restarts. Groups still
	// get them. A reader may skip them; this is documented.
	AppendMeanwhile bool
}

func (o ForgetOrder) records() uint8 {
	if o.ThreeRecords {
		return 3
	}
	return 2
}

// memory is the data of the server, which it may lose: the stream, the published watermark,
// the newest trimmed id, and one group with its late stream.
type memory struct {
	stream                        set
	top, published, trimmed       uint8
	position                      uint8
	isLate                        bool
	filled                        uint8
	unread, pending, pendingLater set
}

// keeper is an archiver in the middle of a run.
type keeper struct {
	run   set
	after uint8
	// appended is true if the archive has the run and it was not published yet.
	appended bool
	// stale is true if the server restarted after the run was read.
	stale bool
}

type forgetState struct {
	now, saved memory
	// forgot counts how often the server came back with older data.
	forgot uint8
	// minted is the newest id that was ever minted.
	minted uint8
	// resent is true if a writer got no reply and has sent its record again.
	resent bool

	archived  set
	watermark uint8

	keepers [2]keeper
	filler  struct {
		busy      bool
		after, to uint8
		records   set
	}
	handled set
	reader  struct {
		at, known uint8
		asks      bool
		seen      set
	}
}

// Forget explores a server that restarts without its newest writes, while the archive has
// them: a failover to a replica that lags, an older snapshot, a truncated append-only file.
// Before an archiver notices, writers may append, and the group may read these newer records.
//
// An archiver reads a run of records, appends it to the archive, and publishes the new
// watermark if the server is still the one that it read from. So if the published watermark is
// below the archive's, records above it may be missing. Then the group is moved back to the
// published watermark, and gets the records above it from the archive.
//
// Invariant: once no process has work left, the group has handled every record of the archive
// and of the stream, and the reader has read them.
func Forget(order ForgetOrder) Model[forgetState] {
	return Model[forgetState]{
		Init:   []forgetState{{}},
		Next:   order.next,
		Broken: func(forgetState) string { return "" },
		Ended: func(s forgetState) bool {
			log := s.archived | s.now.stream
			return log&^s.handled == 0 && s.now.pending|s.now.pendingLater|s.now.unread == 0 && (!order.Reader || log&^s.reader.seen == 0)
		},
	}
}

func (o ForgetOrder) next(s forgetState, step Step[forgetState]) {
	o.server(s, step)
	o.writer(s, step)
	o.keeper(s, 0, step)
	if o.TwoArchivers {
		o.keeper(s, 1, step)
	}
	o.trim(s, step)
	o.fill(s, step)
	o.member(s, step)
	if o.Reader {
		o.read(s, step)
	}
}

func (o ForgetOrder) writer(s forgetState, step Step[forgetState]) {
	next := s
	if s.minted < o.records() {
		next.minted++
		next.now.stream |= 1 << next.minted
		next.now.top = next.minted
		step(next, "writer: append", next.minted)
	}
	if s.now.top < s.minted && s.forgot > 0 && !s.resent {
		next = s
		next.now.stream |= 1 << s.minted
		next.now.top, next.resent = s.minted, true
		step(next, "writer: send again what got no reply,", s.minted)
	}
}

func (o ForgetOrder) server(s forgetState, step Step[forgetState]) {
	appending := s.keepers[0].appending() || s.keepers[1].appending()
	if s.saved == s.now || s.forgot == 2 || s.forgot == 1 && !o.Twice || o.Reader && !o.AppendMeanwhile && appending {
		return
	}
	next := s
	next.saved = s.now
	step(next, "server: save")
	next = s
	next.now, next.forgot, next.reader.asks = s.saved, s.forgot+1, !o.TrustServer
	if !o.Twice || next.forgot == 2 {
		next.saved = memory{}
	}
	for i := range next.keepers {
		next.keepers[i].loseServer(o)
	}
	step(next, "server: restart with the saved data")
}

func (k keeper) appending() bool { return k.run != 0 && !k.appended }

// loseServer drops the run, unless it is being appended: then it may still arrive in the
// archive.
func (k *keeper) loseServer(o ForgetOrder) {
	switch {
	case o.AnyServer:
	case k.appending():
		k.stale = true
	default:
		*k = keeper{}
	}
}

var keeperNames = [...]string{"archiver:", "other archiver:"}

func (o ForgetOrder) keeper(s forgetState, i int, step Step[forgetState]) {
	k, next, name := s.keepers[i], s, keeperNames[i]
	next.keepers[i] = keeper{}
	switch {
	case k.appended:
		step(next, name, "crash")
		if s.now.published == k.after {
			next.now.published = k.run.max()
		}
		step(next, name, "publish the watermark", k.run.max())
	case k.run != 0:
		if s.watermark == k.after {
			next.archived |= k.run
			next.watermark = k.run.max()
			if !k.stale {
				step(next, name, "append to the archive, and crash", k.run)
				next.keepers[i] = keeper{run: k.run, after: k.after, appended: true}
			}
		} else if o.PublishOthers && !k.stale {
			next.now.published = s.watermark
		}
		step(next, name, "append to the archive", k.run)
	default:
		o.compare(&next)
		step(next, name, "compare with the watermark", s.watermark)
		next.now = s.now
		for to := s.watermark + 1; to <= s.minted; to++ {
			if s.now.stream>>to&1 == 1 {
				next.keepers[i] = keeper{after: s.watermark, run: s.now.stream & span(s.watermark, to)}
				step(next, name, "read", next.keepers[i].run)
			}
		}
	}
}

// compare is rewind.lua.
func (o ForgetOrder) compare(s *forgetState) {
	v, w := &s.now, s.watermark
	if v.published >= w {
		return
	}
	known := v.published
	if o.NewestLeft {
		known = max(known, (v.stream & span(0, w)).max())
	}
	if !o.NoCompare && known < w {
		position := v.position
		if !o.StayAhead {
			position = max(min(position, known), v.filled)
		}
		if !v.isLate && position < w {
			v.pendingLater |= v.pending & span(0, position)
			v.pending = 0
			v.isLate, v.filled = true, position
		}
		v.trimmed = w
	}
	v.published = w
}
