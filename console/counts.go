package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// This file counts records for the bar chart and the totals on a stream's page. Archived records
// are counted by the archive, and newer records by reading them. A running counter would be
// cheaper, but would be wrong after a restart or a data loss.
//
// Counts are cached as spans, which are ID ranges with a known number of records. A hole is a range
// that has not been counted yet. Each request fills holes until its read budget is spent, and the
// browser polls until the counts are complete.

const (
	maxBars = 500
	// countLimit is the number of records after which counting stops until the user asks for more.
	// See [spanCache.fill].
	countLimit = 2_000_000
)

// countQuery is a page's request for counts.
type countQuery struct {
	boundaries []evtid.ID // the IDs at which the bars start and end, ascending
	window     evtlog.Window
	limit      int64
}

// totals is the reply to a countQuery.
type totals struct {
	// Bars holds the record count of each bar, or -1 if the bar has not been counted completely.
	Bars []int64 `json:"bars"`
	// Watermark is the newest archived ID. Archived counts the records up to it, and Unarchived the
	// rest.
	Watermark   evtid.ID `json:"edge"`
	WatermarkAt int64    `json:"edgeAt"`
	Archived    count    `json:"archived"`
	Unarchived  count    `json:"live"`
	Range       count    `json:"range"`
	// Total counts the records in all tiers, each record once.
	Total count `json:"total"`
	// State is "done", "counting" if the next request continues, "limit", or "failed".
	State string `json:"state"`
	Error string `json:"error,omitempty"`
}

// serveCounts serves GET counts?stream=cm/feed[&start=…&step=…&bars=…][&from=…&to=…][&more=1]. start and
// step are milliseconds. more is the number of times that countLimit is doubled.
func (c *console) serveCounts(w http.ResponseWriter, r *http.Request, s *stream) {
	q, err := parseCountQuery(r.URL.Query())
	if err != nil {
		reject(w, http.StatusBadRequest, err)
		return
	}
	replyJSON(w, s.counter.count(r.Context(), s.log, q))
}

func parseCountQuery(query url.Values) (q countQuery, err error) {
	q.window, err = parseWindow(query)
	number := func(name string, most uint64) int64 {
		n, parseErr := strconv.ParseUint(cmp.Or(query.Get(name), "0"), 10, 64)
		valid := parseErr == nil && n <= most
		if !valid {
			n, err = 0, fmt.Errorf("invalid %s %q: must be an integer from 0 to %d", name, query.Get(name), most)
		}
		return int64(n)
	}
	start, step := number("start", 1<<48), number("step", 1<<40)
	q.limit = countLimit << number("more", 30)
	for i := range number("bars", maxBars) + 1 {
		boundary, _ := evtid.Before(time.UnixMilli(start + i*step)) // it fails only before 1970
		q.boundaries = append(q.boundaries, boundary)
	}
	return q, err
}

// counter counts the records of one stream for all viewers.
type counter struct {
	// lossSuspected is set if Redis may have lost records, which invalidates the unarchived counts.
	lossSuspected atomic.Bool

	mu    sync.Mutex
	spans spanCache
	last  extents
}

func (c *counter) count(ctx context.Context, log *runtime.Stream, q countQuery) totals {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.update(measureExtents(ctx, log))
	for i, boundary := range q.boundaries {
		q.boundaries[i] = e.clamp(boundary)
	}
	window := []evtid.ID{e.clamp(q.window.After), e.clamp(q.window.To)}
	wanted := [][]evtid.ID{q.boundaries, window}
	if e.hasArchive {
		wanted = [][]evtid.ID{{e.watermark, e.end()}, q.boundaries, window, {e.begin(), e.watermark}}
	}
	scan, errs := newScan(log), []error{e.redisErr, e.archiveErr, e.readErr}
	boundaries := slices.Concat(wanted...) // use all boundaries, so that no part discards another's spans
	slices.SortFunc(boundaries, evtid.ID.Compare)
	for _, part := range wanted {
		errs = append(errs, c.spans.fill(scan.counter(ctx, log, e), boundaries, part[0], part[len(part)-1], q.limit))
	}
	t := c.totals(e, q.boundaries, window)
	t.State, t.Error = stateOf(errs)
	return t
}

// update discards the cached counts that may have changed since the previous request. It returns e,
// with the previous values filled in for an unavailable archive or bucket.
func (c *counter) update(e extents) extents {
	if e.archiveErr != nil {
		e.watermark, e.floor = c.last.watermark, c.last.floor
	}
	if e.bucketErr != nil {
		e.bucket = c.last.bucket
	}
	after, to := e.begin(), e.end()
	if e.bucket != c.last.bucket || e.floor.Dropped != c.last.floor.Dropped { // an upload, or an erasure
		after = evtid.Later(after, evtid.Later(e.bucket.Last, e.floor.Dropped))
	}
	if c.lossSuspected.Swap(false) || e.redis.Appended < c.last.redis.Appended || e.watermark.Less(c.last.watermark) {
		to = evtid.Earlier(e.watermark, c.last.watermark)
	}
	c.spans.keep(after, to)
	c.spans.shrink()
	c.last = e
	return e
}

func (c *counter) totals(e extents, boundaries, window []evtid.ID) totals {
	redisEndKnown := e.redisErr == nil && e.readErr == nil
	onlyArchiveKnowsEnd := e.end().IsZero() && e.archiveErr != nil
	sum := func(after, to evtid.ID) count {
		n := c.spans.sum(after, to)
		reachesUnknownEnd := to == e.end() && !redisEndKnown
		if reachesUnknownEnd || onlyArchiveKnowsEnd {
			n.Exact = false
		}
		return n
	}
	t := totals{Bars: make([]int64, len(boundaries)-1), Watermark: e.watermark, WatermarkAt: millis(e.watermark), Range: sum(window[0], window[1])}
	for i := range t.Bars {
		n := sum(boundaries[i], boundaries[i+1])
		t.Bars[i] = n.N
		if !n.Exact {
			t.Bars[i] = -1
		}
	}
	switch {
	case !e.hasArchive:
		t.Unarchived = count{e.redis.Length, e.redisErr == nil}
	case e.archiveErr != nil:
		t.Archived.N = c.spans.sum(e.begin(), e.watermark).N
	default:
		t.Archived, t.Unarchived = c.spans.sum(e.begin(), e.watermark), sum(e.watermark, e.end())
		t.Unarchived.Exact = t.Unarchived.Exact && !e.end().Less(e.redis.Last)
	}
	// Without an archive, the total is exact only if no other process has archived the stream.
	archivedKnown := t.Archived.Exact || !e.hasArchive && e.redis.Archived.IsZero()
	t.Total = count{t.Archived.N + t.Unarchived.N, archivedKnown && t.Unarchived.Exact}
	return t
}

func stateOf(errs []error) (state, reason string) {
	for _, err := range errs {
		switch {
		case errors.Is(err, errBudget):
			state = "counting"
		case errors.Is(err, errLimit):
			state = cmp.Or(state, "limit")
		case err != nil:
			return "failed", err.Error()
		}
	}
	return cmp.Or(state, "done"), ""
}

// millis returns the time of id in Unix milliseconds, or 0 for the zero ID.
func millis(id evtid.ID) int64 {
	if id.IsZero() {
		return 0
	}
	return id.UnixMilli()
}

// spanRecords is the maximum size of a span that is counted by reading. maxSpans limits the number
// of spans cached per stream.
const spanRecords, maxSpans = 1000, 16_000

// errLimit means that counting stopped at countQuery.limit.
var errLimit = errors.New("count limit reached")

// span records that the log contains n records with after < ID <= to.
type span struct {
	after, to evtid.ID
	n         int64
}

// spanCache holds the counted spans of a log, in ascending order and without overlap. Because
// records are immutable, a query only has to count the holes and any span that straddles one of its
// boundaries.
type spanCache []span

// reverseReader yields the records with after < id <= to, newest first.
type reverseReader func(after, to evtid.ID) iter.Seq2[evtlog.Record, error]

// holeCounter counts a hole from its newest end and returns the spans newest first. It may cover
// only part of the hole, but returns at least one span unless it fails. Spans returned with an
// error are valid. No span straddles a boundary.
type holeCounter func(hole span, boundaries []evtid.ID, limit int64) ([]span, error)

// count is a number of records. It is a lower bound unless Exact is true.
type count struct {
	N     int64 `json:"n"`
	Exact bool  `json:"exact"`
}

// above returns the index of the first span that ends above id.
func (spans *spanCache) above(id evtid.ID) int {
	return sort.Search(len(*spans), func(i int) bool { return id.Less((*spans)[i].to) })
}

// sum adds up the spans within after < ID <= to. The result is exact if they cover the whole range.
func (spans *spanCache) sum(after, to evtid.ID) count {
	c := count{Exact: true}
	for _, b := range (*spans)[spans.above(after):] {
		if to.Less(b.to) {
			break
		}
		if !b.after.Less(after) {
			c.N += b.n
			c.Exact = c.Exact && b.after == after
			after = b.to
		}
	}
	c.Exact = c.Exact && !after.Less(to)
	return c
}

// keep discards the spans that are not entirely within after < ID <= to.
func (spans *spanCache) keep(after, to evtid.ID) {
	*spans = slices.DeleteFunc(*spans, func(b span) bool { return b.after.Less(after) || to.Less(b.to) })
}

// fill counts the holes in after < ID <= to, newest first, and returns errLimit after going back
// limit records. A span counts as at most spanRecords toward the limit, because the archive counts
// large spans without reading them. boundaries must ascend and include after and to. Progress is
// kept after an error, so that the next call continues.
func (spans *spanCache) fill(countHole holeCounter, boundaries []evtid.ID, after, to evtid.ID, limit int64) error {
	for _, boundary := range boundaries {
		if i := spans.above(boundary); i < len(*spans) && (*spans)[i].after.Less(boundary) {
			*spans = slices.Delete(*spans, i, i+1)
		}
	}
	for high := to; after.Less(high); {
		i, hole := spans.above(high), span{after: after, to: high}
		if i > 0 {
			hole.after = evtid.Later(hole.after, (*spans)[i-1].to)
		}
		if hole.after == high {
			counted := (*spans)[i-1]
			high = counted.after
			limit -= min(counted.n, spanRecords)
			continue
		}
		if limit <= 0 {
			return errLimit
		}
		found, err := countHole(hole, boundaries, limit)
		slices.Reverse(found)
		*spans = slices.Insert(*spans, i, found...)
		if err != nil {
			return err
		}
	}
	return nil
}

// countHole is the [holeCounter] that reads each record.
func (read reverseReader) countHole(hole span, boundaries []evtid.ID, limit int64) (found []span, err error) {
	open, reached := span{to: hole.to}, hole.to
	closeAt := func(id evtid.ID) {
		if id.Less(open.to) {
			found = append(found, span{id, open.to, open.n})
			open = span{to: id}
		}
	}
	cutDownTo := func(id evtid.ID) {
		for ; len(boundaries) > 0 && !boundaries[len(boundaries)-1].Less(id); boundaries = boundaries[:len(boundaries)-1] {
			closeAt(boundaries[len(boundaries)-1])
		}
	}
	for r, err := range read(hole.after, hole.to) {
		if err != nil {
			closeAt(reached)
			return found, err
		}
		if limit == 0 {
			closeAt(reached)
			return found, errLimit
		}
		cutDownTo(r.ID)
		open.n++
		limit--
		reached = r.ID.Prev()
		if open.n == spanRecords {
			closeAt(reached)
		}
	}
	cutDownTo(hole.after)
	closeAt(hole.after)
	return found, nil
}

// shrink reduces the cache to maxSpans by merging small adjacent spans and then dropping the
// oldest.
func (spans *spanCache) shrink() {
	if len(*spans) <= maxSpans {
		return
	}
	largest := max(spanRecords, 4*spans.sum(evtid.ID{}, evtid.Max).N/maxSpans)
	joined := (*spans)[:1]
	for _, b := range (*spans)[1:] {
		if last := &joined[len(joined)-1]; last.to == b.after && last.n+b.n <= largest {
			last.to = b.to
			last.n += b.n
		} else {
			joined = append(joined, b)
		}
	}
	*spans = joined[max(0, len(joined)-maxSpans):]
}

// One request reads at most scanRecords records, and about scanBytes.
const scanRecords, scanBytes = 100_000, 32 << 20

// scanCounts is the maximum number of count queries that one request sends to the archive.
const scanCounts = 16

var errBudget = errors.New("read budget of the request exhausted")

// scan reads a log backward on behalf of one HTTP request, and enforces that request's read budget.
type scan struct {
	log            evtlog.Reader // the stream, or one of its keys
	hasArchive     bool
	records, bytes int // the remaining budget
	counts         int
	gaps           []string
}

func newScan(log *runtime.Stream) *scan {
	return &scan{log: log, hasArchive: log.Admin().Archive() != nil, records: scanRecords, bytes: scanBytes, counts: scanCounts}
}

// read yields the records of w, newest first, and ends with errBudget when the budget is spent. It
// skips ranges that a retry could not read either, and describes them in s.gaps.
func (s *scan) read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	w.Reverse = true
	return func(yield func(evtlog.Record, error) bool) {
		for r, err := range s.log.Read(ctx, w) {
			if below, note := s.skippable(err); note != "" {
				s.gaps = append(s.gaps, note)
				if w.After.Less(below) && below != w.To {
					w.To = below
					s.read(ctx, w)(yield)
				}
				return
			}
			if err == nil {
				err = s.spend(r)
			}
			if err != nil {
				yield(r, err)
				return
			}
			if !yield(r, nil) {
				return
			}
		}
	}
}

// skippable checks whether err reports records that were removed, or that are in an archive that
// this process has not configured. If so, it returns the ID at which to continue and a note for the
// user. Otherwise note is empty.
func (s *scan) skippable(err error) (below evtid.ID, note string) {
	if gap, ok := errors.AsType[*evtlog.GapError](err); ok {
		return gap.After, gap.Error()
	}
	if e, ok := errors.AsType[*evtlog.UnreachableError](err); ok && !s.hasArchive {
		return e.After, e.Error()
	}
	return below, ""
}

func (s *scan) spend(r evtlog.Record) error {
	if s.records <= 0 || s.bytes <= 0 {
		return errBudget
	}
	s.records--
	for _, f := range r.Fields {
		s.bytes -= len(f.Name) + len(f.Value)
	}
	return nil
}

func (s *scan) between(ctx context.Context) reverseReader {
	return func(after, to evtid.ID) iter.Seq2[evtlog.Record, error] {
		return s.read(ctx, evtlog.Window{After: after, To: to})
	}
}

// counter returns a holeCounter that asks the archive to count archived records and reads the
// others. If the archive is unavailable it reads all records, because Redis may still store them.
func (s *scan) counter(ctx context.Context, log *runtime.Stream, e extents) holeCounter {
	read := s.between(ctx).countHole
	archiveAvailable := e.hasArchive && e.archiveErr == nil
	if !archiveAvailable {
		return read
	}
	return func(hole span, boundaries []evtid.ID, limit int64) ([]span, error) {
		if e.watermark.Less(hole.to) {
			hole.after = evtid.Later(hole.after, e.watermark)
			return read(hole, boundaries, limit)
		}
		return s.countArchived(ctx, log, hole, boundaries)
	}
}

// countArchived is the [holeCounter] for a hole at or below the watermark.
func (s *scan) countArchived(ctx context.Context, log *runtime.Stream, hole span, boundaries []evtid.ID) (found []span, err error) {
	if s.counts == 0 {
		return nil, errBudget
	}
	s.counts--
	within := []evtid.ID{hole.after}
	for _, boundary := range boundaries {
		if hole.after.Less(boundary) && boundary.Less(hole.to) {
			within = append(within, boundary)
		}
	}
	counts, err := log.Admin().Archive().Count(ctx, log.Name(), append(slices.Compact(within), hole.to))
	for _, c := range counts {
		found = append(found, span{c.After, c.To, c.Records})
	}
	return found, err
}
