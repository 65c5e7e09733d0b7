package console

import (
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// maxLiveRows is how many records the live list shows.
	maxLiveRows = 40
	// A stream that has not changed for idleTimeout is idle. While no page is open, it is sampled
	// only once per idleSampleInterval.
	idleTimeout        = 10 * time.Second
	idleSampleInterval = time.Minute
)

// stream holds the collector's cached state for one stream. It is guarded by collector.mu.
type stream struct {
	log              *runtime.Stream
	name             evtlog.StreamName
	hasArchive       bool
	samples          samples
	length           int64
	oldest           evtid.ID
	last             evtid.ID
	watermark        evtid.ID // the newest archived ID
	trimmedRecords   int64    // used if Redis does not report the total appended
	marks            []mark
	groups           []group   // nil until they are measured
	groupsMeasuredAt time.Time // when the groups were measured
	deadLetters      deadLetterCache
	list             liveList
	// freshness issues the tokens that limit the age of deadLetters and list. It is invalidated
	// whenever a page opens, because records may just have been erased.
	freshness            staleness.Source
	viewers              int
	sampledAt, changedAt time.Time
	lastSampleFailed     bool
	counter              counter // has its own lock
}

// liveList holds the newest records of a stream, for the automatically updating list on its page.
type liveList struct {
	rows      []record        // newest first
	updatedAt time.Time       // when add was last called
	token     staleness.Token // fresh while the rows need not be checked for erasure
}

// add puts records, newest first, on top of the list.
func (l *liveList) add(records []record, now time.Time) {
	all := append(records, l.rows...)
	l.rows = all[:min(len(all), maxLiveRows)]
	l.updatedAt = now
}

// deadLetterCache holds the newest dead letters of a stream that are open, that is, neither retried
// nor dropped.
type deadLetterCache struct {
	open     []runtime.DeadLetter
	complete bool                // the stream has no other open dead letters
	info     *runtime.StreamInfo // state of the dead-letter stream at the last read, or nil
	token    staleness.Token     // limits the age of the cache
}

// outdated reports whether the cache must be reloaded, given the current state of the dead-letter
// stream. An erasure may leave that state unchanged, so the cache also expires while the stream is
// viewed.
func (c *deadLetterCache) outdated(info runtime.StreamInfo, viewed bool) bool {
	if c.info == nil || *c.info != info {
		return true
	}
	return viewed && len(c.open) > 0 && !c.token.Fresh()
}

// recordSample stores the state that Redis reported for the stream.
func (s *stream) recordSample(now time.Time, info runtime.StreamInfo) {
	sum := info.Appended
	if sum < 0 {
		// This server does not report the total, so derive it. Taking the maximum keeps the total
		// from dropping between a trim and its notice.
		sum = max(info.Length+s.trimmedRecords, s.samples.at(now))
	}
	if sum < s.samples.at(now) || s.lastSampleFailed {
		s.counter.lossSuspected.Store(true)
		s.list = liveList{}
	}
	if info.Last != s.last {
		s.changedAt = now
	}
	s.lastSampleFailed = false
	s.sampledAt = now
	s.length = info.Length
	s.oldest, s.last = info.First, info.Last
	s.samples.add(tickOf(now), sum)
}

// recordFailedSample carries the last total forward while Redis is unavailable. Records appended in
// the meantime are drawn at the time of the next successful sample.
func (s *stream) recordFailedSample(now time.Time) {
	s.lastSampleFailed = true
	s.repeatSample(now)
}

// idle reports whether sampling can be skipped. A stream stops being idle when this process
// archives one of its records. Records archived by another process are drawn up to
// idleSampleInterval late.
func (s *stream) idle(now time.Time) bool {
	return s.hasArchive && !s.lastSampleFailed && now.Sub(s.changedAt) >= idleTimeout && now.Sub(s.sampledAt) < idleSampleInterval
}

func (s *stream) repeatSample(now time.Time) {
	if len(s.samples.sums) > 0 {
		s.samples.add(tickOf(now), s.samples.at(now))
	}
}

// markLagsUnknown marks the lag of each group as unknown, with a reason. The groups are copied, because
// frames that were made before share them.
func (s *stream) markLagsUnknown(why string) {
	groups := slices.Clone(s.groups)
	for i, g := range s.groups {
		g.Known, g.Why = false, why
		groups[i] = g
	}
	s.groups = groups
}

// nextListWindow returns the records to add to the live list, or a Limit of 0 for none. People can
// follow about two rows per second, so for a faster stream it picks only the newest record every
// half second.
func (s *stream) nextListWindow(now time.Time) evtlog.Window {
	const span = 5 * time.Second
	w := evtlog.Window{Reverse: true, Limit: maxLiveRows}
	if len(s.list.rows) > 0 {
		w.After, w.Limit = s.list.rows[0].ID, 1
		if s.samples.at(now)-s.samples.at(now.Add(-span)) <= 2*int64(span/time.Second) {
			w.Limit = maxLiveRows
		}
	}
	hasNewer := w.After.Less(evtid.Later(s.last, s.watermark))
	tooSoon := w.Limit == 1 && now.Sub(s.list.updatedAt) < 2*tick-tick/4
	if s.viewers == 0 || !hasNewer || tooSoon {
		w.Limit = 0
	}
	return w
}

// addMark adds a mark, unless the previous mark has the same text and is less than five seconds
// old.
func (s *stream) addMark(m mark) {
	if n := len(s.marks); n > 0 && s.marks[n-1].Text == m.Text && m.At-s.marks[n-1].At < 5000 {
		return
	}
	s.marks = append(s.marks, m)
	if len(s.marks) > maxMarks {
		s.marks = slices.Delete(s.marks, 0, len(s.marks)-maxMarks)
	}
}

// frame is one update of a stream's timeline. A page's first frame contains all samples and marks,
// and later frames contain only the new ones. Times are in Unix milliseconds.
type frame struct {
	Stream evtlog.StreamName `json:"stream"`
	Now    int64             `json:"now"`
	// Sums[i] is the total number of records appended by the time (First+i)*Step.
	Step  int64   `json:"step"`
	First int64   `json:"first"`
	Sums  []int64 `json:"sums"`
	Total int64   `json:"total"`
	// Archive holds the time up to which the stream is archived. It is nil without an archive.
	Archive *archiveProgress `json:"archive"`
	Redis   extent           `json:"redis"`
	Marks   []mark           `json:"marks"`
	Groups  []group          `json:"groups"`
	// Newest are records that were not sent yet, newest first.
	Newest []record `json:"newest,omitempty"`
	// Kept, if not nil, lists all IDs in the live list. The browser removes any other rows.
	Kept []evtid.ID `json:"kept,omitzero"`
}

type archiveProgress struct {
	Edge int64 `json:"edge"`
}

// extent describes the records in Redis. Count is -1 if it is unknown.
type extent struct {
	From  int64 `json:"from"`
	Count int64 `json:"count"`
}

// frame returns the changes since the time after, with one sample per ticksPerSample ticks.
func (s *stream) frame(after, ticksPerSample int64) frame {
	step := tick.Milliseconds()
	f := frame{
		Stream: s.name, Now: s.samples.last() * step, Step: step * ticksPerSample,
		Redis: extent{Count: s.length, From: s.oldest.Time().UnixMilli()}, Groups: s.groups, Marks: []mark{},
	}
	f.First, f.Sums = s.samples.since(after/step, ticksPerSample)
	f.Total = s.samples.at(time.UnixMilli(f.Now))
	for _, m := range s.marks {
		if m.At > after {
			f.Marks = append(f.Marks, m)
		}
	}
	if s.length == 0 {
		f.Redis.From = f.Now
	}
	if s.lastSampleFailed || s.sampledAt.IsZero() {
		f.Redis.Count = -1
	}
	if s.hasArchive {
		f.Archive = &archiveProgress{}
		switch {
		case s.watermark.IsZero():
		case s.watermark.Less(s.last):
			f.Archive.Edge = s.watermark.Time().UnixMilli()
		default:
			f.Archive.Edge = f.Now
		}
	}
	return f
}
