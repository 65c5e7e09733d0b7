package trimming

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/serverclock"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/redis/testclock"
)

// The functions in this file convert a retention policy into a trim point: the newest ID that may be
// trimmed from Redis. A record is due if the policy no longer keeps it.
const (
	// NodeRecords is the number of records that must be due before an approximate policy trims. It
	// is the default capacity of one node of a Redis stream.
	NodeRecords = 100
	// pageSize is the number of records that one command reads. maxScan limits how many records one
	// call counts from the oldest end, so that a long backlog is trimmed in steps.
	pageSize, maxScan = 1000, 1 << 16
)

// StreamReader is the part of *redislog.Log that is needed to find a trim point.
type StreamReader interface {
	Clock() *testclock.Clock
	Time(ctx context.Context) (time.Time, error)
	Info(ctx context.Context) (redislog.StreamInfo, error)
	Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error)
	PageBefore(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, error)
}

// ExactPoint returns the newest ID that the policy keep allows to be trimmed, or the zero ID.
// Unlike [Finder.Find], it never returns a partial result, so for a count-based policy it reads all
// records that the policy keeps.
func ExactPoint(ctx context.Context, stream StreamReader, keep evtlog.Keep) (evtid.ID, error) {
	if keep.Last == 0 {
		through, _, err := find(ctx, stream, keep, &serverclock.Clock{}, 1)
		return through, err
	}
	info, err := stream.Info(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	if info.Length <= keep.Last {
		return evtid.ID{}, nil
	}
	return nthNewest(ctx, stream, keep.Last+1)
}

func find(ctx context.Context, stream StreamReader, keep evtlog.Keep, clock *serverclock.Clock, minRecords int64) (through evtid.ID, more bool, err error) {
	if keep.Last > 0 {
		return findByCount(ctx, stream, keep.Last, minRecords)
	}
	if keep.For <= 0 {
		return evtid.ID{}, false, nil
	}
	now, err := serverTime(ctx, stream, clock)
	if err != nil {
		return evtid.ID{}, false, err
	}
	bound, err := evtid.Before(now.Add(-keep.For))
	validBound := err == nil && !bound.IsZero()
	if !validBound {
		return evtid.ID{}, false, nil // the retention period begins before the first possible ID
	}
	through, err = findByTime(ctx, stream, bound, minRecords)
	return through, false, err
}

// serverTime returns the time of the Redis clock, from which IDs are generated. After an
// unconfirmed clock jump, it returns the earlier of the reported and the estimated time, which
// keeps more records.
func serverTime(ctx context.Context, stream StreamReader, clock *serverclock.Clock) (time.Time, error) {
	clock.Shared = stream.Clock()
	sent := time.Now()
	now, err := stream.Time(ctx)
	if err != nil {
		return now, err
	}
	jumped := clock.Observe(now, sent, time.Now())
	if jumped && clock.Now().Before(now) {
		return clock.Now(), nil
	}
	return now, nil
}

func findByTime(ctx context.Context, stream StreamReader, bound evtid.ID, minRecords int64) (through evtid.ID, err error) {
	if minRecords > 1 {
		due, _, err := stream.Page(ctx, evtid.ID{}, bound, int(minRecords))
		if err != nil {
			return evtid.ID{}, err
		}
		if !wire.PageFull(due, int(minRecords)) {
			return evtid.ID{}, nil
		}
	}
	newest, err := stream.PageBefore(ctx, evtid.ID{}, bound, 1)
	if err != nil {
		return evtid.ID{}, err
	}
	if len(newest) == 0 {
		return evtid.ID{}, nil
	}
	return newest[0].ID, nil
}

// findByCount returns the trim point that leaves keep records. It counts either the due records
// from the oldest end or the kept records from the newest end, whichever are fewer. Concurrent
// appends are harmless, because they only add records above the result.
func findByCount(ctx context.Context, stream StreamReader, keep, minRecords int64) (through evtid.ID, more bool, err error) {
	info, err := stream.Info(ctx)
	if err != nil {
		return evtid.ID{}, false, err
	}
	due := info.Length - keep
	switch {
	case due < minRecords:
		return evtid.ID{}, false, nil
	case keep < due:
		through, err = nthNewest(ctx, stream, keep+1)
		return through, false, err
	}
	through, err = nthOldest(ctx, stream, min(due, maxScan), keep)
	return through, due > maxScan && !through.IsZero(), err
}

// nthNewest returns the ID of the n-th newest record, or the zero ID if the stream is shorter.
func nthNewest(ctx context.Context, stream StreamReader, n int64) (evtid.ID, error) {
	for before := evtid.Max; ; {
		page, err := stream.PageBefore(ctx, evtid.ID{}, before, int(min(n, pageSize)))
		if err != nil {
			return evtid.ID{}, err
		}
		if !wire.PageFull(page, int(min(n, pageSize))) {
			return evtid.ID{}, nil
		}
		last := page[len(page)-1].ID
		n -= int64(len(page))
		if n == 0 {
			return last, nil
		}
		before = last.Prev()
	}
}

// nthOldest returns the ID of the n-th oldest record, or the zero ID unless at least keep records
// follow it.
func nthOldest(ctx context.Context, stream StreamReader, n, keep int64) (last evtid.ID, err error) {
	scanned := int64(0)
	for scanned < n {
		page, _, err := stream.Page(ctx, last, evtid.Max, int(min(n-scanned, pageSize)))
		if err != nil {
			return evtid.ID{}, err
		}
		if len(page) == 0 {
			return evtid.ID{}, nil
		}
		scanned += int64(len(page))
		last = page[len(page)-1].ID
	}
	// Check the length again, because another process may have trimmed during the scan. Only the
	// scanned records can be at or below last.
	info, err := stream.Info(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	if info.Length-scanned < keep {
		return evtid.ID{}, nil
	}
	return last, nil
}
