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

// This file serves the bars and totals of a stream. They come from the archive's index, and from
// the reader that evtlog replay uses. A restart or a loss would make a counter of our own wrong.

const (
	maxBars = 500
	// countLimit is the number of records after which a count waits for a click on the page; see [blocks.fill].
	countLimit = 2_000_000
)

// countQuery is a page's request for counts.
type countQuery struct {
	cuts   []evtid.ID // the ends of the bars
	window evtlog.Window
	limit  int64
}

// totals is the reply to a countQuery.
type totals struct {
	// Bars has -1 for a bar that is not counted.
	Bars []int64 `json:"bars"`
	// Edge is the watermark, which separates Archived from Live.
	Edge     evtid.ID `json:"edge"`
	EdgeAt   int64    `json:"edgeAt"`
	Archived count    `json:"archived"`
	Live     count    `json:"live"`
	Range    count    `json:"range"`
	// State is "done", "counting" if the next request continues, "limit", or "failed".
	State string `json:"state"`
	Error string `json:"error,omitempty"`
}

// counts serves GET counts?stream=cm/feed[&start=…&step=…&bars=…][&from=…&to=…][&more=1]. start and
// step are milliseconds. more is the number of times that countLimit is doubled.
func (c *console) counts(w http.ResponseWriter, r *http.Request, s *stream) {
	q, err := parseCountQuery(r.URL.Query())
	if err != nil {
		reject(w, http.StatusBadRequest, err)
		return
	}
	replyJSON(w, s.counter.count(r.Context(), s.log, q))
}

func parseCountQuery(query url.Values) (q countQuery, err error) {
	q.window, err = windowOf(query)
	number := func(name string, most uint64) int64 {
		n, bad := strconv.ParseUint(cmp.Or(query.Get(name), "0"), 10, 64)
		if bad != nil || n > most {
			n, err = 0, fmt.Errorf("%s is %q: give a number from 0 to %d", name, query.Get(name), most)
		}
		return int64(n)
	}
	start, step := number("start", 1<<48), number("step", 1<<40)
	q.limit = countLimit << number("more", 30)
	for i := range number("bars", maxBars) + 1 {
		cut, _ := evtid.Before(time.UnixMilli(start + i*step)) // it fails only before 1970
		q.cuts = append(q.cuts, cut)
	}
	return q, err
}

// counter counts the records of one stream for all viewers.
type counter struct {
	// doubted is set if Redis may have lost records.
	doubted atomic.Bool

	mu     sync.Mutex
	blocks blocks
	last   extents
}

func (c *counter) count(ctx context.Context, log *runtime.Stream, q countQuery) totals {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.update(measureExtents(ctx, log))
	for i, cut := range q.cuts {
		q.cuts[i] = e.clamp(cut)
	}
	window := []evtid.ID{e.clamp(q.window.After), e.clamp(q.window.To)}
	wanted := [][]evtid.ID{q.cuts, window}
	if e.archived {
		wanted = [][]evtid.ID{{e.edge, e.end()}, q.cuts, window, {e.begin(), e.edge}}
	}
	scan, errs := newScan(log), []error{e.redisErr, e.archiveErr, e.readErr}
	cuts := slices.Concat(wanted...) // all at once, or one part would cut the blocks of another
	slices.SortFunc(cuts, evtid.ID.Compare)
	for _, part := range wanted {
		errs = append(errs, c.blocks.fill(scan.counter(ctx, log, e), cuts, part[0], part[len(part)-1], q.limit))
	}
	t := c.totals(e, q.cuts, window)
	t.State, t.Error = stateOf(errs)
	return t
}

// update forgets the counts that may have changed. It completes e if the archive has not replied.
func (c *counter) update(e extents) extents {
	if e.archiveErr != nil {
		e.edge, e.floor = c.last.edge, c.last.floor
	}
	if e.bucketErr != nil {
		e.bucket = c.last.bucket
	}
	after, to := e.begin(), e.end()
	if e.bucket != c.last.bucket || e.floor.Dropped != c.last.floor.Dropped { // an upload, or an erasure
		after = evtid.Later(after, evtid.Later(e.bucket.Last, e.floor.Dropped))
	}
	if c.doubted.Swap(false) || e.redis.Appended < c.last.redis.Appended || e.edge.Less(c.last.edge) {
		to = evtid.Earlier(e.edge, c.last.edge)
	}
	c.blocks.keep(after, to)
	c.blocks.shrink()
	c.last = e
	return e
}

func (c *counter) totals(e extents, cuts, window []evtid.ID) totals {
	sum := func(after, to evtid.ID) count {
		n := c.blocks.sum(after, to)
		if to == e.end() && (e.redisErr != nil || e.readErr != nil) || e.end().IsZero() && e.archiveErr != nil {
			n.Exact = false // the end of the log is unknown
		}
		return n
	}
	t := totals{Bars: make([]int64, len(cuts)-1), Edge: e.edge, EdgeAt: millis(e.edge), Range: sum(window[0], window[1])}
	for i := range t.Bars {
		n := sum(cuts[i], cuts[i+1])
		t.Bars[i] = n.N
		if !n.Exact {
			t.Bars[i] = -1
		}
	}
	switch {
	case !e.archived:
		t.Live = count{e.redis.Length, e.redisErr == nil}
	case e.archiveErr != nil:
		t.Archived.N = c.blocks.sum(e.begin(), e.edge).N
	default:
		t.Archived, t.Live = c.blocks.sum(e.begin(), e.edge), sum(e.edge, e.end())
		t.Live.Exact = t.Live.Exact && !e.end().Less(e.redis.Last)
	}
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

// millis returns the time of an id for the page, 0 for the zero ID.
func millis(id evtid.ID) int64 {
	if id.IsZero() {
		return 0
	}
	return id.UnixMilli()
}

// blockLen is the number of records in a new block, maxBlocks the number of blocks kept of a stream.
const blockLen, maxBlocks = 1000, 16_000

// errLimit ends a count that has reached the number of records that the page allows.
var errLimit = errors.New("the limit of the count is reached")

// block is the number of records with after < id <= to.
type block struct {
	after, to evtid.ID
	n         int64
}

// blocks are the counted parts of a log. They ascend and do not overlap. Records do not change, so
// a count reads only the holes between blocks, and the blocks that it has to cut.
type blocks []block

// readBack yields the records with after < id <= to, newest first.
type readBack func(after, to evtid.ID) iter.Seq2[evtlog.Record, error]

// holeCounter returns the newest blocks of a hole, newest first, also with an error. None spans a
// cut. Without an error it returns at least one.
type holeCounter func(hole block, cuts []evtid.ID, limit int64) ([]block, error)

// count is a number of records. It is a lower bound unless Exact is true.
type count struct {
	N     int64 `json:"n"`
	Exact bool  `json:"exact"`
}

// above returns the index of the first block that ends above id.
func (bs *blocks) above(id evtid.ID) int {
	return sort.Search(len(*bs), func(i int) bool { return id.Less((*bs)[i].to) })
}

// sum adds up the blocks within after < id <= to.
func (bs *blocks) sum(after, to evtid.ID) count {
	c := count{Exact: true}
	for _, b := range (*bs)[bs.above(after):] {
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

// keep forgets the blocks that are not within after < id <= to.
func (bs *blocks) keep(after, to evtid.ID) {
	*bs = slices.DeleteFunc(*bs, func(b block) bool { return b.after.Less(after) || to.Less(b.to) })
}

// fill counts the records with after < id <= to, newest first, and no further back than limit
// records. A larger block costs only blockLen of these, because an archive counts it without a read.
// cuts ascend, and include after and to; no block spans one. After an error, the next call continues.
func (bs *blocks) fill(countHole holeCounter, cuts []evtid.ID, after, to evtid.ID, limit int64) error {
	for _, cut := range cuts {
		if i := bs.above(cut); i < len(*bs) && (*bs)[i].after.Less(cut) {
			*bs = slices.Delete(*bs, i, i+1)
		}
	}
	for high := to; after.Less(high); {
		i, hole := bs.above(high), block{after: after, to: high}
		if i > 0 {
			hole.after = evtid.Later(hole.after, (*bs)[i-1].to)
		}
		if hole.after == high {
			counted := (*bs)[i-1]
			high = counted.after
			limit -= min(counted.n, blockLen)
			continue
		}
		if limit <= 0 {
			return errLimit
		}
		found, err := countHole(hole, cuts, limit)
		slices.Reverse(found)
		*bs = slices.Insert(*bs, i, found...)
		if err != nil {
			return err
		}
	}
	return nil
}

// countHole is the [holeCounter] that reads each record.
func (read readBack) countHole(hole block, cuts []evtid.ID, limit int64) (found []block, err error) {
	open, reached := block{to: hole.to}, hole.to
	closeAt := func(id evtid.ID) {
		if id.Less(open.to) {
			found = append(found, block{id, open.to, open.n})
			open = block{to: id}
		}
	}
	cutDownTo := func(id evtid.ID) {
		for ; len(cuts) > 0 && !cuts[len(cuts)-1].Less(id); cuts = cuts[:len(cuts)-1] {
			closeAt(cuts[len(cuts)-1])
		}
	}
	for r, err := range read(hole.after, hole.to) {
		if err == nil && limit == 0 {
			err = errLimit
		}
		if err != nil {
			closeAt(reached)
			return found, err
		}
		cutDownTo(r.ID)
		open.n++
		limit--
		reached = r.ID.Prev()
		if open.n == blockLen {
			closeAt(reached)
		}
	}
	cutDownTo(hole.after)
	closeAt(hole.after)
	return found, nil
}

// shrink joins small neighbours if there are too many blocks.
func (bs *blocks) shrink() {
	if len(*bs) <= maxBlocks {
		return
	}
	largest := max(blockLen, 4*bs.sum(evtid.ID{}, evtid.Max).N/maxBlocks)
	joined := (*bs)[:1]
	for _, b := range (*bs)[1:] {
		if last := &joined[len(joined)-1]; last.to == b.after && last.n+b.n <= largest {
			last.to = b.to
			last.n += b.n
		} else {
			joined = append(joined, b)
		}
	}
	*bs = joined[max(0, len(joined)-maxBlocks):]
}

// One request reads at most scanRecords records, and about scanBytes.
const scanRecords, scanBytes = 100_000, 32 << 20

// scanCounts is the number of times that one request lets the archive count.
const scanCounts = 16

var errBudget = errors.New("the request has read its share of the log")

// scan reads a log backward for one request.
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

// read yields the records of w, newest first, or ends with errBudget. It notes and skips the
// records that another attempt would not return.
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
			if !yield(r, err) || err != nil {
				return
			}
		}
	}
}

// skippable returns the id below the records that err names, and a note for the page. The note is
// empty unless the records are gone, or the stream was opened without its archive.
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

func (s *scan) between(ctx context.Context) readBack {
	return func(after, to evtid.ID) iter.Seq2[evtlog.Record, error] {
		return s.read(ctx, evtlog.Window{After: after, To: to})
	}
}

// counter returns the function that counts for this request. It lets the archive count its records,
// and reads the others. If the archive is away, Redis may have them.
func (s *scan) counter(ctx context.Context, log *runtime.Stream, e extents) holeCounter {
	read := s.between(ctx).countHole
	if !e.archived || e.archiveErr != nil {
		return read
	}
	return func(hole block, cuts []evtid.ID, limit int64) ([]block, error) {
		if e.edge.Less(hole.to) {
			hole.after = evtid.Later(hole.after, e.edge)
			return read(hole, cuts, limit)
		}
		return s.countArchived(ctx, log, hole, cuts)
	}
}

// countArchived is the [holeCounter] for a hole at or below the watermark.
func (s *scan) countArchived(ctx context.Context, log *runtime.Stream, hole block, cuts []evtid.ID) (found []block, err error) {
	if s.counts == 0 {
		return nil, errBudget
	}
	s.counts--
	within := []evtid.ID{hole.after}
	for _, cut := range cuts {
		if hole.after.Less(cut) && cut.Less(hole.to) {
			within = append(within, cut)
		}
	}
	counts, err := log.Admin().Archive().Count(ctx, log.Name(), append(slices.Compact(within), hole.to))
	for _, c := range counts {
		found = append(found, block{c.After, c.To, c.Records})
	}
	return found, err
}
