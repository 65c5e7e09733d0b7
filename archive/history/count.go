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

// One call of Count covers at most countedSegments, and works on parallelCounts at a time.
const countedSegments, parallelCounts = 128, 16

// Count implements [archive.Archive]. In the bucket it costs a listing, the footer of each object,
// and a part of an object for each cut. Its errors are those of [Archive.Read], except for gaps.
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

// countInBucket is Count for cuts at or below f.Dropped.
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
	list, err := a.list(ctx, stream, ids.To, countedSegments)
	if err != nil {
		return nil, err
	}
	if len(list) == 0 {
		return nil, a.missing(ctx, stream, ids, evtid.ID{}, ids.To)
	}
	visits, _ := visitsOf(list, []archive.Range{ids})
	counts := make([][]archive.Count, len(visits))
	errs := make([]error, len(visits))
	var group errgroup.Group
	group.SetLimit(parallelCounts)
	for i, v := range visits {
		group.Go(func() error {
			counts[i], errs[i] = a.countSegment(ctx, stream, f, v, cuts)
			return nil
		})
	}
	_ = group.Wait()
	// The next call meets the error of an older segment.
	if failed := slices.IndexFunc(errs, func(err error) bool { return err != nil }); failed >= 0 {
		counts = counts[:failed]
	}
	return slices.Concat(counts...), errs[0]
}

// countSegment returns the counts for the ids of a visit, newest first.
func (a *Archive) countSegment(ctx context.Context, stream evtlog.StreamName, f archive.Floor, v visit, cuts []evtid.ID) ([]archive.Count, error) {
	ids := v.ids()
	s, err := a.openVisit(ctx, stream, f, ids, v)
	if err != nil {
		return nil, err
	}
	if s.clip(ids) != ids {
		return nil, absent(stream, ids.After, s.Deleted)
	}
	counts := tier.Divide(ids.After, ids.To, cuts)
	counter := segmentCounter{archive: a, opened: s, stripe: noStripe}
	return counts, tier.FillCounts(counts, func(id evtid.ID) (int64, error) { return counter.through(ctx, id) })
}

// segmentCounter counts the records of one segment.
type segmentCounter struct {
	archive *Archive
	opened
	// ids are those of stripe, which was cut last.
	stripe int
	ids    []evtid.ID
}

// through returns the number of records at or below an id. It fetches the stripe that the id cuts, if any.
func (c *segmentCounter) through(ctx context.Context, id evtid.ID) (n int64, err error) {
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
