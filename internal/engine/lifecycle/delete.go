package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Delete removes a stream and its dead-letter streams, given in the order of their depth, from all tiers.
func Delete(ctx context.Context, stream Stream, dead []Stream) error {
	all := append([]Stream{stream}, dead...)
	for _, s := range all {
		if err := s.checkTiers(ctx); err != nil {
			return err
		}
	}
	// The lease is deleted with the stream. The owner is fixed, so that a repeated call has it.
	held, err := stream.Redis.AcquireLease(ctx, "archive", "delete", time.Second)
	if err != nil {
		return err
	}
	if !held {
		return errors.New("another process is archiving it; stop the programs that have it open, and delete it again")
	}
	for _, s := range all {
		if err := s.checkBucket(ctx); err != nil {
			return err
		}
	}
	for _, s := range slices.Backward(all) { // the deepest first, so that a repeated call finds the rest
		if err := s.delete(ctx); err != nil {
			return err
		}
	}
	return nil
}

// checkTiers returns an error if the stream has records in a tier that s does not reach, or if
// its key in Redis is not a stream.
func (s Stream) checkTiers(ctx context.Context) error {
	if _, err := s.Redis.Info(ctx); err != nil {
		return err
	}
	_, hasBucket := s.Archive.(tier.BucketArchive)
	if _, err := s.archived(ctx); err != nil || s.Archive == nil || hasBucket {
		return err
	}
	f, err := s.Archive.Floor(ctx, s.name())
	if f.Deleted.Less(f.Dropped) {
		err = fmt.Errorf("%s has records in a bucket that was not given; give it", s.name())
	}
	return err
}

// checkBucket uploads, which fails unless the archive continues the bucket. So a wrong bucket
// is noticed before anything is deleted.
func (s Stream) checkBucket(ctx context.Context) (err error) {
	if b, ok := s.Archive.(tier.BucketArchive); ok {
		_, err = b.Erase(ctx, s.name()) // unlike Upload, it drops nothing
	}
	return err
}

func (s Stream) delete(ctx context.Context) error {
	if s.Snapshots != nil {
		end, err := s.Snapshots.BeginDelete(s.name())
		if err != nil {
			return err
		}
		defer end()
	}
	if err := s.Redis.Delete(ctx); err != nil || s.Archive == nil {
		return err
	}
	if err := s.dropAll(ctx, s.name()); err != nil {
		return err
	}
	if err := s.dropAll(ctx, s.name().Positions()); err != nil {
		return err
	}
	return s.tend(ctx)
}

func (s Stream) dropAll(ctx context.Context, name evtlog.StreamName) error {
	w, err := s.Archive.Watermark(ctx, name)
	if err != nil || w.IsZero() {
		return err
	}
	return s.Archive.Drop(ctx, name, archive.Floor{Deleted: w})
}
