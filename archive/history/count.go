package history

import (
	"context"
	"errors"
	"slices"
	"sort"

	"golang.org/x/sync/errgroup"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// One call of Count covers at most maxSegmentsPerCount segments, and reads parallelCounts of them
// concurrently.
const maxSegmentsPerCount, parallelCounts = 128, 16

// Count returns the number of records between consecutive IDs in cuts, as specified by
// [archive.Archive]. Counting in the bucket costs one listing, the footer of each object, and a
// partial download for each ID in cuts. Count fails like [Archive.Read], except that gaps count as
// empty.
func (a *Archive) Count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	counts, err := a.local.Count(ctx, stream, cuts)
	if _, dropped := errors.AsType[*archive.FloorError](err); !dropped {
		return counts, err
	}
	err = a.withFloor(ctx, stream, func(f archive.Floor) (err error) {
		counts, err = a.countInBucket(ctx, stream, f, cuts)
		return err
	})
	return counts, a.wrap(err)
}

// countInBucket implements Count when all cuts are at or below f.Dropped.
func (a *Archive) countInBucket(ctx context.Context, stream evtlog.StreamName, f archive.Floor, cuts []evtid.ID) ([]archive.Count, error) {
	all := archive.Range{After: cuts[0], To: cuts[len(cuts)-1], Reverse: true}
	f.Dropped = f.Deleted
	ids, end := tier.Clip(stream, f, all)
	if !ids.After.Less(ids.To) {
		if gap := tier.AsGap(end); gap != nil {
			all.After = gap.After
		}
		return tier.Divide(all.After, all.To, cuts), nil
	}
	list, err := a.list(ctx, stream, ids.To, maxSegmentsPerCount)
	if err != nil {
		return nil, err
	}
	if len(list) == 0 {
		return nil, a.holeError(ctx, stream, ids, evtid.ID{}, ids.To)
	}
	scans, _ := assignRanges(list, []archive.Range{ids})
	counts := make([][]archive.Count, len(scans))
	errs := make([]error, len(scans))
	var group errgroup.Group
	group.SetLimit(parallelCounts)
	for i, scan := range scans {
		group.Go(func() error {
			counts[i], errs[i] = a.countSegment(ctx, stream, f, scan, cuts)
			return nil
		})
	}
	_ = group.Wait()
	// Return the counts up to the first failed segment. If that is not the newest segment, the
	// caller receives its error when it asks for the remainder.
	if failed := slices.IndexFunc(errs, func(err error) bool { return err != nil }); failed >= 0 {
		counts = counts[:failed]
	}
	return slices.Concat(counts...), errs[0]
}

// countSegment returns the counts for the requested IDs of one segment, newest first.
func (a *Archive) countSegment(ctx context.Context, stream evtlog.StreamName, f archive.Floor, scan segmentScan, cuts []evtid.ID) ([]archive.Count, error) {
	ids := scan.ids()
	s, err := a.openScan(ctx, stream, f, ids, scan)
	if err != nil {
		return nil, err
	}
	if s.clip(ids) != ids {
		return nil, missingSegmentError(stream, ids.After, s.Deleted)
	}
	counts := tier.Divide(ids.After, ids.To, cuts)
	counter := segmentCounter{archive: a, openSegment: s, stripe: noStripe}
	return counts, tier.FillCounts(counts, func(id evtid.ID) (int64, error) { return counter.countThrough(ctx, id) })
}

// segmentCounter counts the records of one segment.
type segmentCounter struct {
	archive *Archive
	openSegment
	// stripe is the index of the most recently fetched stripe, and IDs caches that stripe's IDs.
	stripe int
	ids    []evtid.ID
}

// countThrough returns the number of the segment's records at or below id. The footer stores a
// count per stripe, so only a stripe that id falls inside has to be downloaded.
func (c *segmentCounter) countThrough(ctx context.Context, id evtid.ID) (n int64, err error) {
	for i, s := range c.Stripes {
		if !id.Less(s.Last) {
			n += int64(s.Records)
			continue
		}
		if !c.Stripe(i).After.Less(id) {
			break
		}
		if err := c.fetchIDs(ctx, i); err != nil {
			return 0, err
		}
		return n + int64(sort.Search(len(c.ids), func(i int) bool { return id.Less(c.ids[i]) })), nil
	}
	return n, nil
}

func (c *segmentCounter) fetchIDs(ctx context.Context, stripe int) error {
	if stripe == c.stripe {
		return nil
	}
	release, err := c.archive.reserveDecoding(ctx, c.ReadBytes(c.Stripe(stripe)))
	if err != nil {
		return err
	}
	defer release()
	ids, err := c.IDs(stripe)
	if err != nil {
		return err
	}
	c.stripe, c.ids = stripe, ids
	return nil
}
