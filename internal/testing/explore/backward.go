package explore

import (
	"fmt"

	"github.com/evtlog/evtlog/internal/engine/logreader"
)

// BackwardOrder switches the reader of the Backward model to a wrong order. The
// zero value is the right one, with the library's own decision.
type BackwardOrder struct {
	// ArchiveFirst reads the archive before the stream.
	ArchiveFirst bool
	// PublishedFirst reads the published watermark before the stream.
	PublishedFirst bool
	// NoWait reads from a node that may not have applied the records up to the watermark.
	NoWait bool
	// ShortEnds ends the read at a short page.
	ShortEnds bool
	// NoEpochCheck trusts the published watermark of a stream that is not ready.
	NoEpochCheck bool
	// Decide replaces logreader.DecideBelow.
	Decide func(logreader.BelowFacts) logreader.Step
}

// backwardState is the whole system.
type backwardState struct {
	storage
	pc uint8
	// The window is after < n <= to, read in pages of size.
	after, to, size uint8
	// high is the ID above which everything was read, known the highest watermark that the
	// reader has learned.
	high, known uint8
	// seenPublished and knownEpoch are what the reader has learned about Redis.
	seenPublished, knownEpoch uint8
	// held is the archive's watermark when ArchiveFirst read it.
	held uint8
	// checked is true once the stream was read. seen was its top at that moment.
	checked bool
	seen    uint8
	// begun is true once a record was yielded. next is the record that must come next.
	begun  bool
	next   uint8
	broken backwardFault
}

type backwardFault uint8

const (
	backSkipped backwardFault = iota + 1
	backTwice
	backShort
)

func (s backwardState) fault() string {
	switch s.broken {
	case backSkipped:
		return fmt.Sprintf("missed: record %d was skipped", s.next)
	case backTwice:
		return fmt.Sprintf("twice: a record above %d came again", s.next)
	case backShort:
		return fmt.Sprintf("missed: the read of (%d, %d] ended with record %d to come", s.after, s.to, s.next)
	}
	return ""
}

// Backward explores a reader that reads newest first: pages of the stream until one is
// short, then the published watermark, then an archive node that has reached it.
//
// Invariants: the reader yields the records of its window in order down to the first, and
// none twice. It begins with the newest record that the stream had when the first page was
// read, or with a newer one of the window.
func Backward(order BackwardOrder) Model[backwardState] {
	if order.Decide == nil {
		order.Decide = logreader.DecideBelow
	}
	return Model[backwardState]{
		Init:   []backwardState{{}},
		Next:   order.step,
		Broken: backwardState.fault,
		Ended:  func(s backwardState) bool { return s.pc == ended },
	}
}

func (o BackwardOrder) step(s backwardState, step Step[backwardState]) {
	if s.pc == ended || s.broken != 0 {
		return
	}
	s.storage.next(func(e storage, words ...any) {
		next := s
		next.storage = e
		step(next, words...)
	})
	next := s
	switch s.pc {
	case begin:
		o.begin(s, step)
	case beforePage:
		o.page(s, step)
	case readPublished:
		o.check(s, step)
	case awaitRecovery:
		if !s.wiped {
			next.knownEpoch = s.epoch
			next.pc = beforePage
			step(next, "reader: the stream is ready")
		}
	case readArchive:
		o.archive(s, step)
	}
}

// begin offers every window, with a reader that knows a watermark and with one that does
// not.
func (o BackwardOrder) begin(s backwardState, step Step[backwardState]) {
	for _, window := range windows {
		for _, known := range []uint8{0, s.w} {
			for _, size := range []uint8{1, 2} {
				next := s
				next.after, next.to, next.size, next.known = window[0], window[1], size, known
				if next.to == 0 {
					next.to = s.top
				}
				next.high = next.to
				next.pc = beforePage
				switch {
				case next.after >= next.to:
					next.pc = ended
				case known >= next.to:
					next.pc, next.seen = readArchive, s.top
				case o.PublishedFirst:
					next.pc = readPublished
				case o.ArchiveFirst:
					next.held = s.w
				}
				step(next, "reader: begin with", next.after, "< n <=", next.to, "in pages of", size, "knowing the watermark", known)
			}
		}
	}
}

// page reads a page of the stream, downwards from high.
func (o BackwardOrder) page(s backwardState, step Step[backwardState]) {
	if !s.checked {
		s.checked, s.seen = true, s.top
	}
	var page run
	if low, high := max(s.after, s.trimmed)+1, min(s.high, s.top); low <= high {
		page = run{high, max(low, high-min(high, s.size)+1)}
		s.yield(page)
		s.high = page.last - 1
	}
	switch {
	case s.high <= s.after:
		s.end()
	case page.len() < int(s.size) && o.ShortEnds:
		s.end()
	case page.len() < int(s.size) && o.ArchiveFirst:
		s.pc = readArchive
	case page.len() < int(s.size) && o.PublishedFirst:
		o.decide(&s)
	case page.len() < int(s.size):
		s.pc = readPublished
	}
	step(s, "reader: XREVRANGE gives", page)
}

// check runs the epoch check. If it fails, the reader waits for recovery and reads the page again.
func (o BackwardOrder) check(s backwardState, step Step[backwardState]) {
	if !s.continues(s.knownEpoch) && !o.NoEpochCheck {
		s.pc = awaitRecovery
		step(s, "reader: the epoch has ended")
		return
	}
	s.seenPublished = s.published
	if o.PublishedFirst && !s.checked {
		s.pc = beforePage
	} else {
		o.decide(&s)
	}
	step(s, "reader: the published watermark is", s.published)
}

// decide calls logreader.DecideBelow for the records below the stream.
func (o BackwardOrder) decide(s *backwardState) {
	switch o.Decide(logreader.BelowFacts{After: ids[s.after], High: ids[s.high], Published: ids[s.seenPublished]}) {
	case logreader.ReadArchive:
		s.known = max(s.known, s.seenPublished)
		s.pc = readArchive
	default:
		s.end()
	}
}

// archive reads the archive below the stream, once the node has reached the watermark that
// the reader knows.
func (o BackwardOrder) archive(s backwardState, step Step[backwardState]) {
	reaches := s.applied
	if o.ArchiveFirst && s.checked {
		reaches = s.held
	} else if s.applied < min(s.known, s.high) && !o.NoWait {
		return
	}
	if high := min(reaches, s.high); high > s.after {
		s.yield(run{high, s.after + 1})
	}
	s.end()
	step(s, "reader: the archive node gives what it has, up to", reaches)
}

// expect sets next before the first record: the newest one of the window when the stream
// was first read, or a newer one if the stream returned none.
func (s *backwardState) expect(newest uint8) {
	if !s.begun {
		s.next = max(newest, min(s.to, s.seen))
	}
}

// yield gives records to the caller, newest first.
func (s *backwardState) yield(r run) {
	s.expect(r.first)
	switch {
	case r.first < s.next:
		s.broken = backSkipped
	case r.first > s.next:
		s.broken = backTwice
	default:
		s.begun, s.next = true, r.last-1
	}
}

func (s *backwardState) end() {
	s.pc = ended
	s.expect(0)
	if s.next > s.after && s.broken == 0 {
		s.broken = backShort
	}
}
