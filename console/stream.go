package console

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// newestKept is how many records the live list shows.
	newestKept = 40
	// A stream is idle once it has not changed for idleAfter. Then it is sampled once in idleRest.
	idleAfter = 10 * time.Second
	idleRest  = time.Minute
)

// stream has the data of one stream. The collector's lock guards it.
type stream struct {
	log      *runtime.Stream
	name     evtlog.StreamName
	archived bool // the stream has an archive
	samples  samples
	length   int64
	oldest   evtid.ID
	last     evtid.ID
	edge     evtid.ID // the archive's watermark
	removed  int64    // records trimmed since the start; counts for servers that do not
	marks    []mark
	groups   []group   // nil until they are measured
	grouped  time.Time // when the groups were measured
	letters  letterCache
	list     liveList
	// copies makes the stamps of letters and list. It is invalidated for each page that opens, because
	// records may just have been erased.
	copies           staleness.Source
	viewers          int
	checked, changed time.Time // the last sample, and the last sign of a new record
	silent           bool      // the last sample has failed
	counter          counter   // has its own lock
}

// liveList has the newest records of a stream that has viewers.
type liveList struct {
	rows  []record        // newest first
	added time.Time       // when it got its last row
	stamp staleness.Token // when the log last had all rows
}

// add puts records, newest first, on top of the list.
func (l *liveList) add(records []record, now time.Time) {
	all := append(records, l.rows...)
	l.rows = all[:min(len(all), newestKept)]
	l.added = now
}

// letterCache has the newest open dead letters of a stream.
type letterCache struct {
	open  []runtime.DeadLetter
	all   bool                // the stream has no other open letter
	info  *runtime.StreamInfo // the dead stream when they were read, nil before that
	stamp staleness.Token     // when the log last had them
}

// outdated reports whether the letters must be read again, given the state of the dead stream. An
// erasure need not change that state, so letters that a page may show also expire.
func (c *letterCache) outdated(info runtime.StreamInfo, viewed bool) bool {
	if c.info == nil || *c.info != info {
		return true
	}
	return viewed && len(c.open) > 0 && !c.stamp.Fresh()
}

// note stores a sample.
func (s *stream) note(now time.Time, info runtime.StreamInfo) {
	sum := info.Appended
	if sum < 0 {
		// Between a trim and its notice the sum would fall.
		sum = max(info.Length+s.removed, s.samples.at(now))
	}
	if sum < s.samples.at(now) || s.silent {
		s.counter.doubted.Store(true)
		s.list = liveList{}
	}
	if info.Last != s.last {
		s.changed = now
	}
	s.silent = false
	s.checked = now
	s.length = info.Length
	s.oldest, s.last = info.First, info.Last
	s.samples.add(tickOf(now), sum)
}

// hold repeats the last sum because Redis has not replied. Records that were appended
// meanwhile are drawn at the time of the next reply.
func (s *stream) hold(now time.Time) {
	s.silent = true
	s.repeatSample(now)
}

// idle reports whether a sample can be left out. The next record that this process archives ends
// that; records that it does not archive are drawn up to idleRest late.
func (s *stream) idle(now time.Time) bool {
	return s.archived && !s.silent && now.Sub(s.changed) >= idleAfter && now.Sub(s.checked) < idleRest
}

func (s *stream) repeatSample(now time.Time) {
	if len(s.samples.sums) > 0 {
		s.samples.add(tickOf(now), s.samples.at(now))
	}
}

// doubt marks the lag of each group as unknown, with a reason. The groups are copied, because
// frames that were made before share them.
func (s *stream) doubt(why string) {
	groups := slices.Clone(s.groups)
	for i, g := range s.groups {
		g.Known, g.Why = false, why
		groups[i] = g
	}
	s.groups = groups
}

// next returns which records the live list takes now. A person can read two new rows a
// second, so of a faster stream it takes the newest record each half a second.
func (s *stream) next(now time.Time) evtlog.Window {
	const span = 5 * time.Second
	w := evtlog.Window{Reverse: true, Limit: newestKept}
	if len(s.list.rows) > 0 {
		w.After, w.Limit = s.list.rows[0].ID, 1
		if s.samples.at(now)-s.samples.at(now.Add(-span)) <= 2*int64(span/time.Second) {
			w.Limit = newestKept
		}
	}
	hasNewer := w.After.Less(evtid.Later(s.last, s.edge))
	tooSoon := w.Limit == 1 && now.Sub(s.list.added) < 2*tick-tick/4
	if s.viewers == 0 || !hasNewer || tooSoon {
		w.Limit = 0
	}
	return w
}

// mark adds a mark. One that repeats the last one within a few seconds is left out.
func (s *stream) mark(m mark) {
	if n := len(s.marks); n > 0 && s.marks[n-1].Text == m.Text && m.At-s.marks[n-1].At < 5000 {
		return
	}
	s.marks = append(s.marks, m)
	if len(s.marks) > keptMarks {
		s.marks = slices.Delete(s.marks, 0, len(s.marks)-keptMarks)
	}
}

// frame is the data to draw one stream. The first frame of a page has everything, later ones
// only what is new. Times are milliseconds since 1970.
type frame struct {
	Stream evtlog.StreamName `json:"stream"`
	Now    int64             `json:"now"`
	// Sums are the records appended so far at ticks of Step milliseconds; the first
	// one belongs to the tick First.
	Step  int64   `json:"step"`
	First int64   `json:"first"`
	Sums  []int64 `json:"sums"`
	Total int64   `json:"total"`
	// Archive is nil if the stream has none. Edge is the time of the newest archived
	// record.
	Archive *edge   `json:"archive"`
	Redis   extent  `json:"redis"`
	Marks   []mark  `json:"marks"`
	Groups  []group `json:"groups"`
	// Newest are records that were not sent yet, newest first.
	Newest []record `json:"newest,omitempty"`
	// Kept, unless it is nil, has all ids of the live list. The page removes its other rows.
	Kept []evtid.ID `json:"kept,omitzero"`
}

type edge struct {
	Edge int64 `json:"edge"`
}

// extent describes the records in Redis. Count is -1 if it is unknown.
type extent struct {
	From  int64 `json:"from"`
	Count int64 `json:"count"`
}

// frame describes the stream. after is the time of the last frame that the page has,
// every the number of ticks between two sums.
func (s *stream) frame(after, every int64) frame {
	step := tick.Milliseconds()
	f := frame{
		Stream: s.name, Now: s.samples.last() * step, Step: step * every,
		Redis: extent{Count: s.length, From: s.oldest.Time().UnixMilli()}, Groups: s.groups, Marks: []mark{},
	}
	f.First, f.Sums = s.samples.since(after/step, every)
	f.Total = s.samples.at(time.UnixMilli(f.Now))
	for _, m := range s.marks {
		if m.At > after {
			f.Marks = append(f.Marks, m)
		}
	}
	if s.length == 0 {
		f.Redis.From = f.Now
	}
	if s.silent || s.checked.IsZero() {
		f.Redis.Count = -1
	}
	if s.archived {
		f.Archive = &edge{}
		switch {
		case s.edge.IsZero():
		case s.edge.Less(s.last):
			f.Archive.Edge = s.edge.Time().UnixMilli()
		default:
			f.Archive.Edge = f.Now
		}
	}
	return f
}

// groupKey names a group of a stream.
type groupKey struct {
	stream evtlog.StreamName
	group  string
}

// group is the state of a consumer group as the page gets it.
type group struct {
	Name string `json:"name"`
	// Lag counts the records that the group has not finished. It means nothing if
	// Known is false; otherwise it is a lower bound if Why has a reason.
	Lag   int64  `json:"lag"`
	Known bool   `json:"known"`
	Why   string `json:"why,omitempty"`
	// Oldest is the time at which the oldest of them was due, and Behind the time since then at the
	// measurement; both are 0 if the lag is 0.
	Behind  int64 `json:"behind"`
	Oldest  int64 `json:"oldest"`
	Pending int64 `json:"pending"`
	Paused  bool  `json:"paused"`
	// Delay is in milliseconds. NotDue counts the records that wait for it, and is a lower bound if NotDueMore is true.
	Delay      int64 `json:"delay,omitzero"`
	NotDue     int64 `json:"notDue,omitzero"`
	NotDueMore bool  `json:"notDueMore,omitzero"`
	// Missed is true if the group has skipped records since its last seek; see [runtime.Lag].
	Missed bool `json:"missed,omitzero"`
	// Down is true if no member has spoken to Redis for a while.
	Down bool `json:"down"`
	// Dead counts the dead letters that were neither retried nor dropped. It is a lower bound
	// unless DeadExact is true.
	Dead      int  `json:"dead"`
	DeadExact bool `json:"deadExact"`
	// NewestDeadLetter changes if a retried record has failed again, while Dead stays.
	NewestDeadLetter evtid.ID `json:"newestLetter,omitzero"`
	// Rate is how many records a second the members of this process handled lately,
	// and Retries how many they were given again; -1 if unknown.
	Rate    float64  `json:"rate"`
	Retries int64    `json:"retries"`
	Members []member `json:"members"`
	handled int64
}

// groupOf joins the measurements of a group. before is its last state, and ago the age of that.
func groupOf(lag runtime.Lag, c counts, local bool, others []member, before group, ago time.Duration) group {
	g := group{
		Name: lag.Group, Lag: lag.Records, Known: lag.Exact || lag.Records > 0, Why: lag.Why, Behind: lag.Behind.Milliseconds(),
		Pending: lag.Pending, Paused: lag.Paused, Rate: -1, Retries: -1, Members: membersOf(allowHeartbeat(lag, c.members), allowHeartbeat(lag, others)),
		Missed: !lag.MissedTo.IsZero(), handled: c.handled, Delay: lag.Delay.Milliseconds(), NotDue: lag.NotDue, NotDueMore: lag.NotDueMore,
	}
	if !lag.Oldest.IsZero() {
		g.Oldest = lag.Oldest.Time().Add(lag.Delay).UnixMilli()
	}
	if local {
		g.Retries = c.retries
		if ago > 0 && before.Name != "" {
			g.Rate = float64(max(c.handled-before.handled, 0)) / ago.Seconds()
		}
	}
	g.Down = !g.Paused && !slices.ContainsFunc(g.Members, func(m member) bool { return m.State != "silent" })
	return g
}

// allowHeartbeat returns the members with the state that suits their group. A member of a delayed group
// sends only heartbeats while it waits.
func allowHeartbeat(lag runtime.Lag, members []member) []member {
	members = slices.Clone(members)
	for i, m := range members {
		if lag.Delay > 0 && m.State == "silent" && m.Reply <= silentIfDelayed.Milliseconds() {
			members[i].State = "working"
		}
	}
	return members
}

// membersOf joins the members of this process, which know their state best, with those that Redis knows.
// Only Redis counts pending records, and others is nil if it has not replied. A member that is silent and
// has nothing pending has left.
func membersOf(own, others []member) []member {
	all := append([]member{}, own...)
	if others == nil {
		return all
	}
	for i := range all {
		all[i].Pending = 0
	}
	for _, o := range others {
		known := slices.IndexFunc(own, func(m member) bool { return m.Name == o.Name })
		switch {
		case known >= 0:
			all[known].Pending = o.Pending
			if own[known].Reply < 0 {
				all[known].Reply = o.Reply
			}
		case o.State != "silent" || o.Pending > 0:
			all = append(all, o)
		}
	}
	return all
}

// worst returns the group that an operator has to check first, if there is any group.
func worst(groups []group) []group {
	if len(groups) == 0 {
		return groups
	}
	return []group{slices.MaxFunc(groups, func(a, b group) int {
		return cmp.Or(cmp.Compare(a.trouble(), b.trouble()), cmp.Compare(a.Behind, b.Behind))
	})}
}

// trouble ranks the states of groups.
func (g group) trouble() int {
	switch {
	case !g.Known:
		return 3
	case g.Down:
		return 2
	case g.Paused || g.Dead > 0 || g.Behind > 10_000:
		return 1
	}
	return 0
}

// source is the runtime, with further queries for the pages.
type source struct{ *runtime.Runtime }

func (s source) isOpen(name evtlog.StreamName) bool { return s.Stream(name) != nil }

// openLetters returns the newest open dead letters. all is false if there may be more.
func openLetters(ctx context.Context, log *runtime.Stream) (letters []runtime.DeadLetter, all bool, err error) {
	read := 0
	for l, err := range log.Admin().DeadLetters(ctx) {
		read++
		if errors.Is(err, evtlog.ErrGap) || errors.Is(err, evtlog.ErrUnreachable) || len(letters) == lettersRead || read > lettersScanned {
			return letters, false, nil
		}
		if err != nil {
			return nil, false, err
		}
		if !l.Done() {
			letters = append(letters, shownPart(l))
		}
	}
	return letters, true, nil
}

// shownPart copies what the page shows of a letter. The strings of a letter may share their memory.
func shownPart(l runtime.DeadLetter) runtime.DeadLetter {
	key := evtlog.F(evtlog.KeyField, strings.Clone(evtlog.Record{Fields: l.Fields}.Key()))
	return runtime.DeadLetter{
		ID: l.ID, Origin: l.Origin, Attempts: l.Attempts, Group: strings.Clone(l.Group), Reason: strings.Clone(l.Reason), Fields: []evtlog.Field{key},
	}
}

// member is one member of a group, in this process or in another one.
type member struct {
	Name string `json:"name"`
	// State is "working", "paused" or "silent".
	State string `json:"state"`
	// Pending counts the records that were delivered to it and not acknowledged, or is -1 if Redis has
	// not said that.
	Pending int64 `json:"pending"`
	// Reply is the time since its last command to Redis, in milliseconds, or -1 if it never
	// sent one.
	Reply int64 `json:"reply"`
}

// counts are the counters of this process's consumers in one group.
type counts struct {
	handled, retries int64
	members          []member
}

// counts returns the counters by stream and group. A group whose members all run
// elsewhere has none.
func (s source) counts(now time.Time) map[groupKey]counts {
	all := map[groupKey]counts{}
	for _, consumer := range s.Consumers() {
		c, key := consumer.Stats(), groupKey{consumer.Group().Stream().Name(), consumer.Group().Name()}
		g := all[key]
		m := member{Name: c.Member, State: "working", Pending: -1, Reply: -1}
		if !c.LastReply.IsZero() {
			m.Reply = now.Sub(c.LastReply).Milliseconds()
		}
		switch {
		case c.Paused:
			m.State = "paused"
		case c.Running == 0 && m.Reply > silentAfter.Milliseconds():
			m.State = "silent"
		}
		g.handled += c.Delivered
		g.retries += c.Redelivered
		g.members = append(g.members, m)
		all[key] = g
	}
	return all
}

// otherMembers returns the members that Redis knows of a group.
func otherMembers(ctx context.Context, g *runtime.Group) ([]member, error) {
	infos, err := g.Members(ctx)
	if err != nil {
		return nil, err
	}
	members := make([]member, 0, len(infos))
	for _, i := range infos {
		m := member{Name: i.Name, State: "working", Pending: i.Pending, Reply: -1}
		if i.Idle >= 0 {
			m.Reply = i.Idle.Milliseconds()
		}
		if i.Idle > silentAfter {
			m.State = "silent"
		}
		members = append(members, m)
	}
	return members, nil
}

// tick is the time between two samples of a stream that has viewers.
const tick = 250 * time.Millisecond

// kept is how many ticks a history holds: a little more than the list of streams on
// the page, 15 minutes.
const kept = int(16 * time.Minute / tick)

// samples has the total number of records appended to a stream, at each tick. Ticks
// are counted from 1970, so that a page that is open can use the history of a restarted
// program. The zero history is empty.
type samples struct {
	first int64 // the tick of sums[0]
	sums  []int64
}

// tickOf returns the newest tick that is not after t.
func tickOf(t time.Time) int64 { return t.UnixMilli() / tick.Milliseconds() }

// add notes the sum at a tick. The ticks since the last call are
// interpolated. A sum that is lower than before belongs to another stream of
// the same name, and the history begins again.
func (h *samples) add(at, sum int64) {
	last := h.last()
	switch {
	case len(h.sums) == 0 || sum < h.sums[len(h.sums)-1] || at-last > int64(kept):
		h.first, h.sums = at, append(h.sums[:0], sum)
		return
	case at <= last:
		return
	}
	before := h.sums[len(h.sums)-1]
	for i := last + 1; i <= at; i++ {
		h.sums = append(h.sums, before+(sum-before)*(i-last)/(at-last))
	}
	if extra := len(h.sums) - kept; extra > kept/4 {
		h.first += int64(extra)
		h.sums = slices.Delete(h.sums, 0, extra)
	}
}

// last returns the newest tick.
func (h *samples) last() int64 { return h.first + int64(len(h.sums)) - 1 }

// since returns the sums at every n-th tick above after, and the number of the first
// of them in units of n ticks.
func (h *samples) since(after, n int64) (first int64, sums []int64) {
	first, sums = (max(h.first, after+1)+n-1)/n, []int64{}
	for t := first * n; t <= h.last(); t += n {
		sums = append(sums, h.sums[t-h.first])
	}
	return first, sums
}

// at returns the sum at a moment. Before the history begins it is the first sum.
func (h *samples) at(t time.Time) int64 {
	if len(h.sums) == 0 {
		return 0
	}
	i := min(max(tickOf(t)-h.first, 0), int64(len(h.sums)-1))
	next := min(i+1, int64(len(h.sums)-1))
	part := t.UnixMilli() - (h.first+i)*tick.Milliseconds()
	return h.sums[i] + (h.sums[next]-h.sums[i])*min(max(part, 0), tick.Milliseconds())/tick.Milliseconds()
}

// Mark is a labelled moment on the time axis: a restart, an election, or a
// moment that the program sends on [Options.Marks].
type Mark struct {
	// Stream is the stream whose axis gets the mark; "" is all of them.
	Stream evtlog.StreamName
	// Text is a few words, such as "notify-1 restarted".
	Text string
	// Bad draws it as trouble.
	Bad bool
}

// mark is a Mark as the page gets it.
type mark struct {
	At   int64  `json:"t"`
	Kind string `json:"kind"`
	Text string `json:"text"`
}

// keptMarks bounds the marks of one stream.
const keptMarks = 200

func (m Mark) at(t time.Time) mark {
	kind := ""
	if m.Bad {
		kind = "bad"
	}
	return mark{At: t.UnixMilli(), Kind: kind, Text: m.Text}
}

// markOf returns the mark of a notice, and false if it gets none.
func markOf(e notice.Notice, streams iter.Seq[evtlog.StreamName]) (Mark, bool) {
	switch e := e.(type) {
	case notice.Restarted:
		stream, who := place(e.Component, streams)
		return Mark{stream, who + " restarted", true}, true
	case notice.StateChanged:
		stream, who := place(e.Component, streams)
		return Mark{stream, who + " gave up", true}, e.State == notice.Failed
	case notice.SecondWriter:
		return Mark{e.Stream, "second writer", true}, true
	case notice.Lost:
		if e.Uncertain {
			return Mark{e.Stream, "records may be lost", true}, true
		}
		return Mark{e.Stream, "records lost", true}, true
	case notice.GroupStartedAtEnd:
		return Mark{e.Stream, e.Group + " started at the end", false}, true
	case notice.GroupRecreated:
		return Mark{e.Stream, e.Group + " made again", true}, true
	case notice.GroupRestored:
		return Mark{e.Stream, e.Group + " restored", false}, true
	case notice.DeadLettered:
		return Mark{e.Stream, e.Group + ": dead letter", false}, true
	case notice.ServerWarning:
		return Mark{"", "warning about Redis", true}, !e.Cleared
	}
	return Mark{}, false
}

// place finds the stream in the path of a component, such as
// "stream/cm/feed/group/notify/notify-1", and returns the last name of the path.
func place(component string, streams iter.Seq[evtlog.StreamName]) (stream evtlog.StreamName, who string) {
	for s := range streams {
		if strings.HasPrefix(component+"/", "stream/"+string(s)+"/") && len(s) > len(stream) {
			stream = s
		}
	}
	return stream, component[strings.LastIndexByte(component, '/')+1:]
}
