package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Delete removes a stream and its dead-letter streams from all tiers. dead begins with the stream's
// own dead-letter stream, followed by that stream's dead-letter stream, and so on. After an error,
// the call can be retried.
func Delete(ctx context.Context, stream Stream, dead []Stream) error {
	all := append([]Stream{stream}, dead...)
	for _, s := range all {
		if err := s.checkTiers(ctx); err != nil {
			return err
		}
	}
	// Take the archiver's lease, which is deleted together with the stream. The owner's name is
	// constant, so that a retry already holds the lease.
	held, err := stream.Redis.Lease(redislog.ArchiveLease).Acquire(ctx, "delete", time.Second)
	if err != nil {
		return err
	}
	if !held {
		return errors.New("another process is archiving the stream; stop every process that has the stream open, and try again")
	}
	for _, s := range all {
		if err := s.checkBucket(ctx); err != nil {
			return err
		}
	}
	for _, s := range slices.Backward(all) { // innermost first, so that a retry can still find the rest
		if err := s.delete(ctx); err != nil {
			return err
		}
	}
	return nil
}

// checkTiers returns an error if the stream has records in a tier that is not configured, if the
// archive is the wrong one, or if its Redis key holds another data type.
func (s Stream) checkTiers(ctx context.Context) error {
	if _, err := s.Redis.Info(ctx); err != nil {
		return err
	}
	if s.Archive == nil {
		return s.checkUnarchived(ctx)
	}
	if err := s.Recovery.Verify(ctx); err != nil {
		return err
	}
	if _, hasBucket := s.Archive.(tier.BucketArchive); hasBucket {
		return nil
	}
	f, err := s.Archive.Floor(ctx, s.name())
	if err != nil {
		return err
	}
	if f.NeedsBucket() {
		return fmt.Errorf("some records of %s are in a bucket, but no bucket is configured; specify the bucket", s.name())
	}
	return nil
}

// checkBucket detects a wrong bucket before anything is deleted.
func (s Stream) checkBucket(ctx context.Context) error {
	if b, ok := s.Archive.(tier.BucketArchive); ok {
		return b.CheckStream(ctx, s.name())
	}
	return nil
}

func (s Stream) delete(ctx context.Context) error {
	if s.Snapshots != nil {
		end, err := s.Snapshots.BeginDelete(s.name())
		if err != nil {
			return err
		}
		defer end()
	}
	if s.Archive == nil {
		return s.Redis.Delete(ctx)
	}
	resume, err := s.Recovery.Suspend(ctx)
	if err != nil {
		return err
	}
	defer resume()
	if err := s.Redis.Delete(ctx); err != nil {
		return err
	}
	for _, name := range []evtlog.StreamName{s.name().Deadlines(), s.name().Writers(), s.name(), s.name().Tombstones(), s.name().Positions()} {
		if err := s.dropAll(ctx, name); err != nil {
			return err
		}
	}
	return s.Upload(ctx)
}

func (s Stream) dropAll(ctx context.Context, name evtlog.StreamName) error {
	watermark, err := s.Archive.Watermark(ctx, name)
	if err != nil {
		return err
	}
	if watermark.IsZero() {
		return nil
	}
	return s.Archive.Drop(ctx, name, archive.Floor{Deleted: watermark})
}
