package backup

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
)

// Lister lists all streams of an archive, including the internal ones. The list must come from one
// transaction, which reflects every write that returned before the call.
type Lister func(context.Context) ([]archive.Stream, error)

// A cut describes all streams of an archive at one instant. Entities archive a cause before its
// effect, and an effect before the group's position, so a cut contains no effect without its cause
// and no position without its effects.
type cut struct {
	// names are the streams as [Names] returns them.
	names  []evtlog.StreamName
	bounds map[evtlog.StreamName]bounds
	// positions holds the newest snapshot of each positions stream. They are read immediately,
	// because a running archive drops a snapshot within a minute.
	positions map[evtlog.StreamName][]evtlog.Record
}

// copyConsistently copies all streams into the empty store dst, and makes them end at one cut. The
// cut is taken after the bulk of the copy, because an upload can extend a segment beyond any earlier cut.
// A checkpoint of deadlines may be older than the cut, because the scheduler also reads the later records.
func copyConsistently(ctx context.Context, dst, src Store, list Lister) error {
	streams, err := list(ctx)
	if err != nil {
		return err
	}
	for _, stream := range namesOf(streams) {
		plan, err := Plan(ctx, dst, src, stream)
		if err != nil {
			return err
		}
		if _, _, err := plan.Run(ctx); err != nil {
			return err
		}
	}
	end, err := takeCut(ctx, src.Archive, list)
	if err != nil {
		return err
	}
	return end.extend(ctx, dst, src)
}

func namesOf(streams []archive.Stream) []evtlog.StreamName {
	names := make([]evtlog.StreamName, len(streams))
	for i, s := range streams {
		names[i] = s.Name
	}
	return Names(names)
}

// takeCut starts over if the archive drops a listed snapshot of positions before it is read.
func takeCut(ctx context.Context, src archive.Archive, list Lister) (cut, error) {
	for range maxReadAttempts {
		streams, err := list(ctx)
		if err != nil {
			return cut{}, err
		}
		c, err := readCut(ctx, src, streams)
		if !errors.Is(err, evtlog.ErrGap) {
			return c, err
		}
	}
	return cut{}, errors.New("cannot read the group positions: they were replaced during every attempt; run the command again")
}

func readCut(ctx context.Context, src archive.Archive, streams []archive.Stream) (cut, error) {
	c := cut{names: namesOf(streams), bounds: map[evtlog.StreamName]bounds{}, positions: map[evtlog.StreamName][]evtlog.Record{}}
	for _, s := range streams {
		c.bounds[s.Name] = bounds{s.Floor, s.Watermark}
		if s.Name != s.Name.Owner().Positions() || c.bounds[s.Name].isEmpty() {
			continue
		}
		snapshot, err := positionlog.Read(ctx, src, s.Name, s.Watermark)
		if err != nil {
			return cut{}, err
		}
		c.positions[s.Name] = snapshot
	}
	return c, nil
}

// extend brings dst, which was copied from src before the cut, up to the cut.
func (c cut) extend(ctx context.Context, dst, src Store) error {
	for _, name := range c.names {
		for _, stream := range []evtlog.StreamName{name, name.Dead()} {
			if err := c.extendRecords(ctx, dst, src, stream); err != nil {
				return fmt.Errorf("%s: %w", stream, err)
			}
			if err := c.extendRecords(ctx, dst, src, stream.Tombstones()); err != nil {
				return fmt.Errorf("cannot copy the tombstones of %s: %w", stream, err)
			}
			if err := c.extendPositions(ctx, dst.Archive, stream.Positions()); err != nil {
				return fmt.Errorf("cannot copy the group positions of %s: %w", stream, err)
			}
		}
	}
	return nil
}

func (c cut) extendRecords(ctx context.Context, dst, src Store, stream evtlog.StreamName) error {
	copied, err := dst.bounds(ctx, stream)
	if err != nil {
		return err
	}
	rest := streamCopy{dst: dst, src: src, stream: stream, source: c.bounds[stream]}
	if rest.source.watermark.Less(copied.watermark) {
		return fmt.Errorf("the bucket continues to %s, beyond the end of the archive; check that the bucket belongs to this archive", copied.watermark)
	}
	if copied.Deleted != rest.source.Deleted || copied.Owner != rest.source.Owner {
		if err := rest.copyFloor(ctx); err != nil {
			return err
		}
	}
	_, err = rest.copyRecordsAfter(ctx, evtid.Later(copied.watermark, rest.source.Deleted))
	return err
}

func (c cut) extendPositions(ctx context.Context, dst archive.Archive, positions evtlog.StreamName) error {
	copied, err := dst.Watermark(ctx, positions)
	if err != nil {
		return err
	}
	source := c.bounds[positions]
	switch {
	case source.isEmpty() && !copied.IsZero(): // the stream was deleted during the copy
		return dst.Drop(ctx, positions, archive.Floor{Deleted: copied})
	case copied == source.watermark:
		return nil
	}
	return snapshotCopy{dst: dst, stream: positions, records: c.positions[positions], prev: copied}.run(ctx)
}
