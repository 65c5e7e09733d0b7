package runtime

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
)

// This file counts the records that groups have not read, page by page. Records do not change, so
// the count of a full page is kept for as long as a group is behind it.

// countBudget is the number of pages that one call counts for a group. A page that has to be
// fetched costs fetchCost of them.
const countBudget, fetchCost = 200, 20

var (
	errTrimmed = errors.New("they were trimmed, and this program has no archive of the stream")
	errTooMany = errors.New("there are too many for one measurement")
)

// countedPage is the count of the records with after < id <= Last.
type countedPage struct {
	after evtid.ID
	redislog.Count
}

// backlog is one measurement of a stream. It takes over the pages of the one before.
type backlog struct {
	stream   *Stream
	info     redislog.StreamInfo
	restarts int64
	trimmed  evtid.ID      // records up to it are out of reach
	pages    []countedPage // sorted by after
}

func (s *Stream) newBacklog(ctx context.Context) (b *backlog, err error) {
	b = &backlog{stream: s}
	if b.info, err = s.redis.Info(ctx); err == nil && s.archive == nil {
		b.trimmed, err = s.redis.Trimmed(ctx)
	}
	b.restarts = s.redis.Restarts()
	if last := s.backlog.Load(); last != nil && last.restarts == b.restarts && last.info.EntriesAdded <= b.info.EntriesAdded {
		b.pages = slices.DeleteFunc(slices.Clone(last.pages), func(p countedPage) bool {
			return s.archive == nil && p.First.Less(b.info.First)
		})
	}
	return b, err
}

// addUnread completes the lags, and leaves the pages for the next measurement.
func (b *backlog) addUnread(ctx context.Context, lags []Lag) {
	var endErr error
	end, slowest := b.info.Last, evtid.Max
	if end.IsZero() && len(lags) > 0 {
		end, endErr = b.stream.Admin().Watermark(ctx)
	}
	for i := range lags {
		lag := &lags[i]
		n, first, err := b.countUnread(ctx, lag, end)
		if err = cmp.Or(endErr, err); err != nil {
			lag.Why = notCounted(err)
		}
		lag.Entries, lag.Oldest, lag.Exact = lag.Entries+lag.Pending+n, cmp.Or(lag.Oldest, first), lag.Why == ""
		if !lag.Oldest.IsZero() {
			lag.Behind = max(b.stream.redis.Clock().Now().Sub(lag.Oldest.Time())-lag.Delay, 0)
		}
		slowest = evtid.Earlier(slowest, lag.Position)
	}
	b.pages = b.pages[b.search(slowest):]
	b.stream.backlog.Store(b)
}

// countUnread counts the due records up to end that a group has not read. It sets the fields of lag
// about the others.
func (b *backlog) countUnread(ctx context.Context, lag *Lag, end evtid.ID) (n int64, first evtid.ID, err error) {
	if lag.Delay == 0 {
		return b.countToEnd(ctx, lag.Position, end)
	}
	due, err := b.dueThrough(ctx, lag)
	if err != nil {
		lag.NotDueMore, lag.NotDueWhy = true, notCounted(err)
		return 0, first, err
	}
	due = evtid.Earlier(due, end)
	switch {
	case !lag.Position.Less(due):
	case lag.Position.Less(b.trimmed):
		n, first, _, _ = b.count(ctx, b.trimmed, due)
		err = errTrimmed
	default:
		n, first, _, err = b.count(ctx, lag.Position, due)
	}
	notDue, _, notDueErr := b.countToEnd(ctx, evtid.Later(lag.Position, due), end)
	lag.NotDue = notDue
	if notDueErr != nil {
		lag.NotDueMore, lag.NotDueWhy = true, notCounted(notDueErr)
	}
	return n, first, err
}

func notCounted(err error) string { return "some records are not counted: " + err.Error() }

// dueThrough returns an id that divides the due records of a delayed group from the others. That is the
// group's position if Redis shows that the next record is not due, so that the archive is not needed.
func (b *backlog) dueThrough(ctx context.Context, lag *Lag) (evtid.ID, error) {
	next, err := b.stream.redis.NextDue(ctx, lag.Group, lag.Delay)
	if err == nil && next.Wait > 0 {
		return lag.Position, nil
	}
	return b.stream.redis.DueThrough(ctx, lag.Delay)
}

// search returns the index of the first page that begins at or above after.
func (b *backlog) search(after evtid.ID) int {
	i, _ := slices.BinarySearchFunc(b.pages, after, func(p countedPage, id evtid.ID) int { return p.after.Compare(id) })
	return i
}

// countToEnd counts the records above position. end is that of the log. With an error, n is a lower
// bound, which includes all live records.
func (b *backlog) countToEnd(ctx context.Context, position, end evtid.ID) (n int64, first evtid.ID, err error) {
	if position.Less(b.trimmed) {
		return b.info.Length, b.info.First, errTrimmed
	}
	n, first, archived, err := b.count(ctx, position, end)
	if err != nil && position.Less(b.info.First) {
		return max(n, archived+b.info.Length), cmp.Or(first, b.info.First), err
	}
	return n, first, err
}

// count counts the records with position < id <= end. At least archived of them have left Redis. With
// an error, n is a lower bound.
func (b *backlog) count(ctx context.Context, position, end evtid.ID) (n int64, first evtid.ID, archived int64, err error) {
	budget := countBudget
	for after := position; after.Less(end); {
		i, rest := b.search(after), redislog.Span{After: after, To: end}
		known := i < len(b.pages) && b.pages[i].after == after
		if i < len(b.pages) && !known {
			rest.To = evtid.Earlier(end, b.pages[i].after)
		}
		var page redislog.Count
		switch {
		case known && !end.Less(b.pages[i].Last):
			page = b.pages[i].Count
		case err == nil: // after an error, only the known pages count
			page, err = b.countPage(ctx, rest, &budget)
			if page.Full && !known {
				b.pages = slices.Insert(b.pages, i, countedPage{after, page})
			}
		}
		n, first, after = n+page.N, cmp.Or(first, page.First), cmp.Or(page.Last, rest.To)
		if after.Less(b.info.First) {
			archived = n
		}
	}
	return n, first, archived, err
}

// countPage counts the first page of a span. It fetches the page if Redis cannot count it.
func (b *backlog) countPage(ctx context.Context, span redislog.Span, budget *int) (page redislog.Count, err error) {
	if *budget <= 0 {
		return page, errTooMany
	}
	if c, err := b.stream.redis.Count(ctx, span, pageRecords, pageBytes); err == nil && c.N > 0 && span.After.Less(c.Last) {
		*budget--
		return c, nil
	}
	*budget -= fetchCost
	size := 0
	for rec, err := range b.stream.Read(ctx, evtlog.Window{After: span.After, To: span.To, Limit: pageRecords}) {
		if err != nil {
			return page, err
		}
		page.N, page.First, page.Last = page.N+1, cmp.Or(page.First, rec.ID), rec.ID
		size += footprint(rec)
		if page.Full = pageFull(int(page.N), size); page.Full {
			break
		}
	}
	return page, nil
}
