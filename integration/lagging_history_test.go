package integration

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/notice"
)

// history collects the reports of consumer processes (see consumer_process_test.go): which process
// handled which record at what time, and which records were lost.
type history struct {
	minIdle time.Duration

	mu            sync.Mutex
	groups        map[string]*groupHistory
	lastHeartbeat map[*consumerProcess]int64
	stalls        map[*consumerProcess][]stall
	unexpected    []string
}

type groupHistory struct {
	runs    map[evtid.ID][]*handlerCall
	handled map[evtid.ID]bool
	// lost contains the ranges that the consumers or the trimming process reported as lost.
	lost []span
}

// handlerCall is one call of a handler. Its times are Unix nanoseconds, which are comparable
// because all processes run on one machine.
type handlerCall struct {
	by         *consumerProcess
	begin, end int64 // end is 0 if the process never reported the end
	archived   bool
}

// span is the range of IDs in (after, to].
type span struct{ after, to evtid.ID }

// stall is a period during which a process or Redis did not run, in Unix nanoseconds.
type stall struct{ from, to int64 }

func newHistory(minIdle time.Duration, groups ...string) *history {
	h := &history{
		minIdle: minIdle, groups: map[string]*groupHistory{},
		lastHeartbeat: map[*consumerProcess]int64{}, stalls: map[*consumerProcess][]stall{},
	}
	for _, g := range groups {
		h.groups[g] = &groupHistory{runs: map[evtid.ID][]*handlerCall{}, handled: map[evtid.ID]bool{}}
	}
	return h
}

// recordLine adds one output line of a consumer process to the history.
func (h *history) recordLine(p *consumerProcess, words []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.parseLine(p, words); err != nil {
		h.unexpected = append(h.unexpected, fmt.Sprintf("%q: %v", words, err))
	}
}

func (h *history) parseLine(p *consumerProcess, words []string) error {
	switch words[0] {
	case lineReady:
		return nil
	case lineAlive:
		return h.recordHeartbeat(p, words[1])
	}
	g := h.groups[words[1]]
	if words[0] == lineLost {
		after, err := evtid.ParseEntry(words[2])
		if err != nil {
			return err
		}
		to, err := evtid.ParseEntry(words[3])
		g.lost = append(g.lost, span{after, to})
		return err
	}
	id, err := evtid.Parse(words[2])
	if err != nil {
		return err
	}
	begin, err := strconv.ParseInt(words[3], 10, 64)
	if err != nil {
		return err
	}
	r := g.find(id, p, begin)
	r.archived = words[len(words)-1] == evtlog.Archived.String()
	if words[0] == lineBegin {
		return nil
	}
	r.end, err = strconv.ParseInt(words[4], 10, 64)
	g.handled[id] = g.handled[id] || words[0] == lineEnd
	return err
}

// find returns the call that p started at begin, and adds the call if it is new.
func (g *groupHistory) find(id evtid.ID, p *consumerProcess, begin int64) *handlerCall {
	for _, r := range g.runs[id] {
		if r.by == p && r.begin == begin {
			return r
		}
	}
	r := &handlerCall{by: p, begin: begin}
	g.runs[id] = append(g.runs[id], r)
	return r
}

// recordHeartbeat records a stall if the previous heartbeat is more than a third of MinIdle old.
// During a stall, the process may have failed to renew its pending entries.
func (h *history) recordHeartbeat(p *consumerProcess, text string) error {
	at, err := strconv.ParseInt(text, 10, 64)
	if last, ok := h.lastHeartbeat[p]; ok && time.Duration(at-last) > h.minIdle/3 {
		h.stalls[p] = append(h.stalls[p], stall{last, at})
	}
	h.lastHeartbeat[p] = at
	return err
}

// observeLoss records the Lost notices of the process that trims the stream.
func (h *history) observeLoss(e notice.Notice) {
	l, ok := e.(notice.Lost)
	if !ok {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if g := h.groups[l.Group]; g != nil {
		g.lost = append(g.lost, span{l.After, l.To})
	} else {
		h.unexpected = append(h.unexpected, fmt.Sprintf("%+v", l))
	}
}

func (h *history) handledBy(group string) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.groups[group].handled)
}

// groupSummary contains the totals of one group's history.
type groupSummary struct {
	runs, redeliveries, fromArchive int
	lost, lostAndHandled            int
	overlaps, overlapsDuringStall   int
}

// check verifies that the group handled every appended record, and that no two running consumers
// handled a record concurrently. If lossy is true, a record may be reported as lost instead of
// being handled.
func (h *history) check(t *testing.T, group string, appended []evtid.ID, lossy bool) groupSummary {
	t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, odd := range h.unexpected {
		t.Errorf("unexpected: %s", odd)
	}
	g := h.groups[group]
	var f groupSummary
	lost := mergeSpans(g.lost)
	known := make(map[evtid.ID]bool, len(appended))
	missing := 0
	for _, id := range appended {
		known[id] = true
		isLost := covered(lost, id)
		switch {
		case isLost && g.handled[id]:
			f.lostAndHandled++
		case isLost:
			f.lost++
		}
		if g.handled[id] || lossy && isLost {
			continue
		}
		missing++
		if missing <= 10 {
			t.Errorf("group %s: %s was not handled (reported as lost: %v)", group, id, isLost)
		}
	}
	if missing > 10 {
		t.Errorf("group %s: %d records were not handled", group, missing)
	}
	if !lossy && len(lost) > 0 {
		t.Errorf("group %s: lost %v, although there is an archive", group, lost)
	}
	for id, runs := range g.runs {
		if !known[id] {
			t.Errorf("group %s: %s was handled and never appended", group, id)
		}
		h.checkRuns(t, group, id, runs, &f)
	}
	return f
}

func (h *history) checkRuns(t *testing.T, group string, id evtid.ID, runs []*handlerCall, f *groupSummary) {
	f.runs += len(runs)
	f.redeliveries += len(runs) - 1
	slices.SortFunc(runs, func(a, b *handlerCall) int { return cmp.Compare(a.begin, b.begin) })
	for i, b := range runs {
		if b.archived {
			f.fromArchive++
		}
		for _, a := range runs[:i] {
			switch {
			case a.until() <= b.begin:
			case h.wasStalled(a.by, b.begin):
				f.overlapsDuringStall++
			default:
				f.overlaps++
				t.Errorf("group %s: %s runs at %s (since %s, archived %v) and at %s (archived %v) concurrently, for %s", group, id,
					a.by.cfg.Name, time.Duration(b.begin-a.begin), a.archived, b.by.cfg.Name, b.archived, time.Duration(a.until()-b.begin))
			}
		}
	}
}

// until returns the time at which the call returned or its process was killed.
func (r *handlerCall) until() int64 {
	switch {
	case r.end != 0:
		return r.end
	case r.by.killedAt != 0:
		return r.by.killedAt
	}
	return math.MaxInt64
}

// wasStalled reports whether p stalled during the MinIdle before at. If so, another consumer was
// entitled to claim its entries.
func (h *history) wasStalled(p *consumerProcess, at int64) bool {
	pauses := h.stalls[p]
	if last := h.lastHeartbeat[p]; time.Duration(p.killedAt-last) > h.minIdle/3 { // the process was killed during a stall
		pauses = append(slices.Clip(pauses), stall{last, p.killedAt})
	}
	return slices.ContainsFunc(pauses, func(x stall) bool {
		return x.from < at && x.to > at-int64(h.minIdle)
	})
}

// mergeSpans sorts spans and joins those that touch.
func mergeSpans(spans []span) []span {
	spans = slices.Clone(spans)
	slices.SortFunc(spans, func(a, b span) int { return a.after.Compare(b.after) })
	var out []span
	for _, s := range spans {
		if n := len(out); n > 0 && !out[n-1].to.Less(s.after) {
			if out[n-1].to.Less(s.to) {
				out[n-1].to = s.to
			}
			continue
		}
		out = append(out, s)
	}
	return out
}

// covered reports whether one of the merged spans holds ID.
func covered(spans []span, id evtid.ID) bool {
	i, _ := slices.BinarySearchFunc(spans, id, func(s span, id evtid.ID) int {
		if s.to.Less(id) {
			return -1
		}
		return 1
	})
	return i < len(spans) && spans[i].after.Less(id)
}
