package explore

import (
	"fmt"

	"github.com/evtlog/evtlog/internal/engine/logreader"
)

// ForwardOrder switches the reader of the Forward model to a wrong order. The
// zero value is the right one, with the library's own decision.
type ForwardOrder struct {
	// PublishedFirst reads the published watermark before the page.
	PublishedFirst bool
	// JumpAhead reads from a node that is behind, and continues above the watermark that
	// the node should have reached.
	JumpAhead bool
	// ReadAgain reads from a node that is behind, and then reads the live page again.
	ReadAgain bool
	// PublishedGoesBack lets the published watermark go back, as a late SET would.
	PublishedGoesBack bool
	// NoPin leaves an open window open while it is read.
	NoPin bool
	// NoEpochCheck trusts the published watermark of a stream that is not ready.
	NoEpochCheck bool
	// Decide replaces logreader.DecidePage.
	Decide func(logreader.PageFacts) logreader.Step
}

// The next step of the reader.
const (
	begin = iota
	beforePage
	readPublished
	awaitRecovery
	readArchive
	ended
)

// forwardState is the whole system.
type forwardState struct {
	storage
	pc uint8
	// The window is after < n <= to, read in pages of size.
	after, to, size uint8
	cursor, known   uint8
	// out is the ID up to which the window was yielded.
	out uint8
	// pinned is the newest record at the beginning of a read with an open window, and 0
	// for other windows.
	pinned uint8
	page   run
	// seenPublished and knownEpoch are what the reader has learned about Redis.
	seenPublished, knownEpoch uint8
	// checked is true once the epoch check of this page has passed.
	checked bool
	// seen is the top at the last check of the stream.
	seen uint8
	// discarded is true if a page was discarded and nothing was yielded since.
	discarded bool
	broken    forwardFault
}

type forwardFault uint8

const (
	skipped forwardFault = iota + 1
	twice
	spinning
	short
	endless
)

func (s forwardState) fault() string {
	switch s.broken {
	case skipped:
		return fmt.Sprintf("missed: record %d was skipped", s.out+1)
	case twice:
		return fmt.Sprintf("twice: record %d was yielded again", s.out)
	case spinning:
		return "spinning: a second page was discarded with nothing yielded in between"
	case endless:
		return fmt.Sprintf("endless: record %d was appended after the read began; the read does not end before the writer does", s.out)
	case short:
		return fmt.Sprintf("missed: the read of (%d, %d] ended after record %d of %d", s.after, s.to, s.out, s.seen)
	}
	return ""
}

// Forward explores a reader that reads oldest first, from archive and live stream.
//
// The reader reads a page of the stream, and then the published watermark. If the watermark
// is not above the cursor, the page is complete. Otherwise the page is discarded, and its
// records are read from an archive node, once that node has reached the watermark.
//
// Invariants: the reader yields the records of its window in order, none twice. When it
// ends, it has yielded every record that the stream had when it was last read. It never
// discards two pages without yielding a record in between, so it ends although archiving
// never does.
func Forward(order ForwardOrder) Model[forwardState] {
	if order.Decide == nil {
		order.Decide = logreader.DecidePage
	}
	return Model[forwardState]{
		Init:   []forwardState{{}},
		Next:   order.next,
		Broken: forwardState.fault,
		Ended:  func(s forwardState) bool { return s.pc == ended },
	}
}

// windows are the windows that are read; 0 is an open end.
var windows = [][2]uint8{{0, 0}, {1, 0}, {0, 2}, {0, modelRecords}, {1, 3}}

func (o ForwardOrder) next(s forwardState, step Step[forwardState]) {
	if s.pc == ended || s.broken != 0 {
		return
	}
	s.storage.next(func(e storage, words ...any) {
		next := s
		next.storage = e
		step(next, words...)
	})
	if o.PublishedGoesBack && s.published > 1 {
		next := s
		next.published--
		step(next, "dead archiver: its SET of the watermark", next.published, "is executed late")
	}
	o.read(s, step)
}

// read offers the reader's next step.
func (o ForwardOrder) read(s forwardState, step Step[forwardState]) {
	next := s
	switch s.pc {
	case begin:
		for _, window := range windows {
			for _, size := range []uint8{1, 2} {
				o.start(s, window, size, 0, step)
				if s.w > 0 {
					o.start(s, window, size, s.w, step)
				}
			}
		}
	case beforePage:
		o.page(s, step)
	case readPublished:
		o.check(s, step)
	case awaitRecovery:
		if !s.wiped {
			next.knownEpoch = s.epoch
			next.nextPass()
			step(next, "reader: the stream is ready")
		}
	case readArchive:
		o.archive(s, step)
	}
}

// start begins to read a window. known is the watermark that the reader has learned from
// earlier reads, or 0.
func (o ForwardOrder) start(s forwardState, window [2]uint8, size, known uint8, step Step[forwardState]) {
	s.after, s.to, s.size, s.known = window[0], window[1], size, known
	if s.to == 0 {
		s.to, s.pinned = s.top, s.top
		if o.NoPin {
			s.to = modelRecords
		}
	}
	s.cursor, s.out, s.seen = s.after, s.after, s.top
	s.nextPass()
	step(s, "reader: begin with", s.after, "< n <=", s.to, "in pages of", size, "knowing the watermark", known)
}

// nextPass chooses the first step of the reader's next pass.
func (s *forwardState) nextPass() {
	s.page, s.seenPublished, s.checked = run{}, 0, false
	switch {
	case s.cursor >= s.to:
		s.end()
	case s.cursor < s.known:
		s.pc = readArchive
	default:
		s.pc = beforePage
	}
}

func (s *forwardState) end() {
	s.pc = ended
	if s.out < min(s.to, s.seen) && s.broken == 0 {
		s.broken = short
	}
}

// page reads a page of the stream.
func (o ForwardOrder) page(s forwardState, step Step[forwardState]) {
	if o.PublishedFirst && !s.checked {
		o.check(s, step)
		return
	}
	next := s
	next.seen = s.top
	if low := max(s.cursor, s.trimmed) + 1; low <= min(s.top, s.to) {
		next.page = run{low, min(low+s.size-1, s.top, s.to)}
	}
	next.pc = readPublished
	if o.PublishedFirst {
		o.decide(&next)
	}
	step(next, "reader: XRANGE gives", next.page)
}

// check runs the epoch check. If it fails, the reader waits for recovery and reads the page again.
func (o ForwardOrder) check(s forwardState, step Step[forwardState]) {
	if !s.continues(s.knownEpoch) && !o.NoEpochCheck {
		s.pc = awaitRecovery
		step(s, "reader: the epoch has ended")
		return
	}
	s.seenPublished, s.checked = s.published, true
	if o.PublishedFirst {
		s.pc = beforePage
	} else {
		o.decide(&s)
	}
	step(s, "reader: the published watermark is", s.published)
}

// decide calls logreader.DecidePage for the page that was read.
func (o ForwardOrder) decide(s *forwardState) {
	decision := o.Decide(logreader.PageFacts{
		Cursor: ids[s.cursor], To: ids[s.to],
		Full: s.page.len() >= int(s.size), Last: ids[s.page.last],
		Published: ids[s.seenPublished],
	})
	switch decision {
	case logreader.ReadArchive:
		if s.discarded {
			s.broken = spinning
		}
		s.discarded = true
		s.known = max(s.known, s.seenPublished)
		s.nextPass()
	default:
		if s.page.len() > 0 {
			s.yield(s.page)
			s.cursor = s.page.last
		}
		s.nextPass()
		if decision == logreader.YieldLast && s.pc != ended {
			s.end()
		}
	}
}

// yield gives records to the caller.
func (s *forwardState) yield(r run) {
	switch {
	case r.first > s.out+1:
		s.broken = skipped
	case r.first <= s.out:
		s.broken = twice
	default:
		s.out = r.last
		s.discarded = false
		if s.pinned > 0 && s.out > s.pinned {
			s.broken = endless
		}
	}
}

// archive reads the archive above the cursor, once the node has reached the watermark that
// the reader knows.
func (o ForwardOrder) archive(s forwardState, step Step[forwardState]) {
	behind := s.applied < min(s.known, s.to)
	if behind && !o.JumpAhead && !o.ReadAgain {
		return
	}
	next := s
	if last := min(s.applied, s.to); last > s.cursor {
		next.yield(run{s.cursor + 1, last})
		next.cursor = last
	}
	if o.ReadAgain {
		next.known = next.cursor
	} else {
		next.cursor = max(next.cursor, s.known)
	}
	next.nextPass()
	step(next, "reader: the archive node gives what it has up to", s.applied)
}
