package backup

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// applyTombstones removes the records that a copy has brought back although the store has their tombstones.
// That happens if an erasure overlapped a backup, or if an older backup has supplied an object. It reads
// the whole stream, because the key index no longer lists erased records.
func (s Store) applyTombstones(ctx context.Context, stream evtlog.StreamName) (erased int, err error) {
	if s.Bucket == "" || s.dryRun {
		return 0, nil
	}
	set, err := allTombstones(ctx, s.Archive, stream)
	if err != nil {
		return 0, err
	}
	if set.IsEmpty() {
		return 0, nil
	}
	tiered, err := s.history()
	if err != nil {
		return 0, err
	}
	revived, err := findRevived(ctx, tiered, stream, set)
	if err != nil {
		return 0, err
	}
	for through, spans := range revived {
		if err := tiered.Drop(ctx, stream, archive.Floor{}, spans...); err != nil { // Erase searches the key index
			return erased, err
		}
		var keys []string
		for _, span := range spans {
			keys = append(keys, span.Key)
		}
		n, err := tiered.Erase(ctx, stream, through, keys...)
		erased += n
		if err != nil {
			return erased, fmt.Errorf("cannot remove erased records from the copy: %w", err)
		}
	}
	return erased, nil
}

func allTombstones(ctx context.Context, a archive.Archive, stream evtlog.StreamName) (tombstone.Set, error) {
	if stream.IsInternal() {
		return tombstone.Set{}, nil
	}
	log, err := tombstone.Open(ctx, a, stream)
	if err != nil {
		return tombstone.Set{}, err
	}
	return log.After(ctx, evtid.ID{})
}

// findRevived locates the records that erased covers, grouped by the ID up to which their keys are erased.
func findRevived(ctx context.Context, a archive.Archive, stream evtlog.StreamName, erased tombstone.Set) (map[evtid.ID][]archive.KeySpan, error) {
	revived := map[evtid.ID][]archive.KeySpan{}
	for r, err := range tier.SkipGaps(ctx, a, stream, archive.Range{}) {
		if err != nil {
			return nil, err
		}
		for key := range wire.ErasableKeys(r) {
			if through := erased.Through(key); !through.Less(r.ID) {
				revived[through] = append(revived[through], archive.KeySpan{Key: key, Span: archive.Span{First: r.ID, Last: r.ID}})
			}
		}
	}
	return revived, nil
}

// tombstonesInBucket loads the bucket's copy of a stream's tombstones.
func (s Store) tombstonesInBucket(ctx context.Context, stream evtlog.StreamName) (set tombstone.Set, err error) {
	if s.Bucket == "" {
		return set, nil
	}
	b, err := openBucket(s.Bucket, s.S3)
	if err != nil {
		return set, err
	}
	list, err := b.list(ctx, segment.Folder(stream.Tombstones()))
	if err != nil {
		return set, err
	}
	for _, o := range list {
		records, err := b.read(ctx, o, segment.Query{To: evtid.Max})
		if err != nil {
			return set, err
		}
		for _, r := range records {
			if err := set.Add(r); err != nil {
				return set, err
			}
		}
	}
	return set, nil
}
