// Package trimming turns a retention policy into the id through which a stream may be
// trimmed. Streams are never trimmed by a count: a count that was read earlier would also
// remove what was appended since.
package trimming

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/internal/serverclock"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/redis/testclock"
)

const (
	// NodeRecords is how many records more than asked a policy may keep if it is not exact:
	// the default number of records in one node of a stream in Redis.
	NodeRecords = 100
	// pageSize is how many records are read at once; maxWalk how many are counted from the
	// oldest end in one call, so that a long backlog is trimmed in steps.
	pageSize, maxWalk = 1000, 1 << 16
)

// Live is the part of *redislog.Log that Find uses.
type Live interface {
	Clock() *testclock.Clock
	Time(ctx context.Context) (time.Time, error)
	Info(ctx context.Context) (redislog.StreamInfo, error)
	Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error)
	PageBefore(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, error)
}

// ExactPoint returns the newest record that keep does not keep, or the zero ID. Unlike [Finder.Find] it
// takes one step, so it reads all records that a count keeps.
func ExactPoint(ctx context.Context, live Live, keep evtlog.Keep) (evtid.ID, error) {
	if keep.Last == 0 {
		through, _, err := find(ctx, live, keep, &serverclock.Clock{}, 1)
		return through, err
	}
	info, err := live.Info(ctx)
	if err != nil || info.Length <= keep.Last {
		return evtid.ID{}, err
	}
	return fromNewest(ctx, live, keep.Last+1)
}

func find(ctx context.Context, live Live, keep evtlog.Keep, clock *serverclock.Clock, slack int64) (through evtid.ID, more bool, err error) {
	if keep.Last > 0 {
		return byCount(ctx, live, keep.Last, slack)
	}
	if keep.For <= 0 {
		return evtid.ID{}, false, nil
	}
	now, err := serverTime(ctx, live, clock)
	if err != nil {
		return evtid.ID{}, false, err
	}
	bound, err := evtid.Before(now.Add(-keep.For))
	if err != nil || bound.IsZero() {
		return evtid.ID{}, false, nil // the policy begins before the first possible id
	}
	through, err = byTime(ctx, live, bound, slack)
	return through, false, err
}

// serverTime returns the time of the clock by which ids are minted. While a jump is in doubt, it
// returns the earlier of the two times, which keeps more records.
func serverTime(ctx context.Context, live Live, clock *serverclock.Clock) (time.Time, error) {
	clock.Shared = live.Clock()
	sent := time.Now()
	now, err := live.Time(ctx)
	if err == nil && clock.Observe(now, sent, time.Now()) && clock.Now().Before(now) {
		now = clock.Now()
	}
	return now, err
}

func byTime(ctx context.Context, live Live, bound evtid.ID, slack int64) (through evtid.ID, err error) {
	if slack > 1 {
		due, _, err := live.Page(ctx, evtid.ID{}, bound, int(slack))
		if err != nil || !wire.PageFull(due, int(slack)) {
			return evtid.ID{}, err
		}
	}
	newest, err := live.PageBefore(ctx, evtid.ID{}, bound, 1)
	if err != nil || len(newest) == 0 {
		return evtid.ID{}, err
	}
	return newest[0].ID, nil
}

// byCount walks over the records that are due, from the oldest, or over those that stay,
// from the newest, whichever are fewer. An append in between does not matter: the id at
// which the walk ends was seen, and appends only add records above it.
func byCount(ctx context.Context, live Live, keep, slack int64) (through evtid.ID, more bool, err error) {
	info, err := live.Info(ctx)
	due := info.Length - keep
	switch {
	case err != nil || due < slack:
		return evtid.ID{}, false, err
	case keep < due:
		through, err = fromNewest(ctx, live, keep+1)
		return through, false, err
	}
	through, err = fromOldest(ctx, live, min(due, maxWalk), keep)
	return through, due > maxWalk && !through.IsZero(), err
}

// fromNewest returns the n-th record from the newest, the zero ID if there are fewer.
func fromNewest(ctx context.Context, live Live, n int64) (evtid.ID, error) {
	for before := evtid.Max; ; {
		page, err := live.PageBefore(ctx, evtid.ID{}, before, int(min(n, pageSize)))
		if err != nil || !wire.PageFull(page, int(min(n, pageSize))) {
			return evtid.ID{}, err
		}
		last := page[len(page)-1].ID
		n -= int64(len(page))
		if n == 0 {
			return last, nil
		}
		before = last.Prev()
	}
}

// fromOldest returns the n-th record from the oldest, if at least keep records are above it.
func fromOldest(ctx context.Context, live Live, n, keep int64) (last evtid.ID, err error) {
	walked := int64(0)
	for walked < n {
		page, _, err := live.Page(ctx, last, evtid.Max, int(min(n-walked, pageSize)))
		if err != nil || len(page) == 0 {
			return evtid.ID{}, err
		}
		walked += int64(len(page))
		last = page[len(page)-1].ID
	}
	// Another process may have trimmed meanwhile. At most walked of the remaining
	// records are at or below last.
	info, err := live.Info(ctx)
	if err != nil || info.Length-walked < keep {
		return evtid.ID{}, err
	}
	return last, nil
}
