package lag

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// countBudget is the number of pages that one call may count for a group. A page that Redis cannot
// count has to be fetched, and costs as much as fetchCost pages.
const countBudget, fetchCost = 200, 20

var (
	errTrimmed = errors.New("they were trimmed from Redis, and this process has no archive for the stream")
	errTooMany = errors.New("there are too many to count in one measurement")
)

// countedPage is the count of the records with after < id <= Last.
type countedPage struct {
	after evtid.ID
	redislog.Count
}

// backlog is one measurement of the records that a stream's groups have not read. It counts them in
// pages. Records do not change, so the next measurement reuses the count of each full page that
// some group has yet to read.
type backlog struct {
	meter    *Meter
	info     redislog.StreamInfo
	state    redislog.State
	epoch    logreader.Epoch
	notReady error         // why the stream could not be recovered
	trimmed  evtid.ID      // records up to this ID were trimmed and cannot be counted
	pages    []countedPage // sorted by after
}

func (m *Meter) newBacklog(ctx context.Context) (b *backlog, err error) {
	b = &backlog{meter: m}
	if err := b.readState(ctx); err != nil {
		return nil, err
	}
	if !m.HasArchive {
		b.trimmed = b.state.Trimmed
	}
	b.info, err = m.Redis.Info(ctx)
	b.epoch = logreader.EpochOf(b.state, m.Redis.Restarts())
	if last := m.previous.Load(); last != nil && last.epoch == b.epoch && last.info.EntriesAdded <= b.info.EntriesAdded {
		b.pages = slices.DeleteFunc(slices.Clone(last.pages), func(p countedPage) bool {
			return !m.HasArchive && p.First.Less(b.info.First)
		})
	}
	return b, err
}

// readState recovers the stream if necessary. If that fails, the lags are only lower bounds.
func (b *backlog) readState(ctx context.Context) (err error) {
	m := b.meter
	b.state, err = m.Redis.Epoch().State(ctx)
	if err != nil {
		return err
	}
	if b.state.Exists && m.Redis.Epoch().NeedsRecovery(b.state) {
		ctx, cancel := withHalfTheTime(ctx)
		defer cancel()
		b.state, b.notReady = m.Recovery.AwaitReadable(ctx)
	}
	return nil
}

// end returns the ID up to which records count. After an error, it is a lower bound.
func (b *backlog) end(ctx context.Context) (evtid.ID, error) {
	hasHiddenRecords := b.state.Settings.Commit && b.state.Published.Less(b.info.Last)
	if b.notReady == nil && (hasHiddenRecords || b.info.Last.IsZero()) {
		end, _, err := b.meter.Reader.VisibleEnd(ctx)
		return end, err
	}
	return b.info.Last, b.notReady
}

// addUnread adds the unread records to each lag, and saves the counted pages for the next
// measurement.
func (b *backlog) addUnread(ctx context.Context, lags []Lag) {
	if len(lags) == 0 {
		return
	}
	end, endErr := b.end(ctx)
	slowest := evtid.Max
	for i := range lags {
		lag := &lags[i]
		n, first, err := b.countUnread(ctx, lag, end)
		if endErr != nil {
			err = endErr
		}
		if err != nil {
			lag.Why = notCounted(err)
		}
		lag.Records += lag.Pending + n
		lag.Oldest = cmp.Or(lag.Oldest, first)
		lag.Exact = lag.Why == ""
		if !lag.Oldest.IsZero() {
			lag.Behind = max(b.meter.Redis.Clock().Now().Sub(lag.Oldest.Time())-lag.Delay, 0)
		}
		slowest = evtid.Earlier(slowest, lag.Position)
	}
	b.pages = b.pages[b.search(slowest):]
	b.meter.previous.Store(b)
}

// countUnread counts a group's unread records up to end that are due, and returns the ID of the
// first. It stores the count of the records that are not due in lag.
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

// dueThrough returns the ID up to which the records of a delayed group are due. If Redis shows that
// the next record is not due, the result is the group's position, which avoids reading the archive.
func (b *backlog) dueThrough(ctx context.Context, lag *Lag) (evtid.ID, error) {
	next, err := b.meter.Redis.Group(lag.Group).NextDue(ctx, lag.Delay)
	if err == nil && next.Wait > 0 {
		return lag.Position, nil
	}
	return b.meter.Redis.DueThrough(ctx, lag.Delay)
}

// search returns the index of the first page that begins at or above after.
func (b *backlog) search(after evtid.ID) int {
	i, _ := slices.BinarySearchFunc(b.pages, after, func(p countedPage, id evtid.ID) int { return p.after.Compare(id) })
	return i
}

// countToEnd counts the records from position (exclusive) to the end of the log. After an error, n
// is a lower bound.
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

// count counts the records with position < ID <= end. archived is a lower bound on how many of them
// are no longer in Redis. After an error, n is a lower bound too.
func (b *backlog) count(ctx context.Context, position, end evtid.ID) (n int64, first evtid.ID, archived int64, err error) {
	budget := countBudget
	for after := position; after.Less(end); {
		i := b.search(after)
		rest := redislog.Span{After: after, To: end}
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
		n += page.N
		first = cmp.Or(first, page.First)
		after = cmp.Or(page.Last, rest.To)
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
	if !span.After.Less(b.state.ArchiveOnly()) {
		if c, err := b.meter.Redis.Count(ctx, span, logreader.PageRecords, logreader.PageBytes); err == nil && c.N > 0 && span.After.Less(c.Last) {
			*budget--
			return c, nil
		}
	}
	*budget -= fetchCost
	size := 0
	for rec, err := range b.meter.Reader.Read(ctx, evtlog.Window{After: span.After, To: span.To, Limit: logreader.PageRecords}) {
		if err != nil {
			return page, err
		}
		page.N++
		page.First = cmp.Or(page.First, rec.ID)
		page.Last = rec.ID
		size += logreader.Footprint(rec)
		page.Full = logreader.PageFull(int(page.N), size)
		if page.Full {
			break
		}
	}
	return page, nil
}
