// Package lifecycle implements the operations that remove records from several storage tiers:
// expiry, erasure by key, manual trims and the deletion of a stream.
//
// A [Stream] bundles the tiers of one stream. The actor in internal/actors/history periodically
// expires records. The other operations run when an operator asks for them.
//
// Records are removed from Redis first and from the bucket last, so that a removed record cannot be
// archived again. Every step is idempotent, so an interrupted operation can be retried.
package lifecycle

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

// pageSize is the number of records that are read from Redis per request.
const pageSize = 1000

// Recovery makes Redis agree with the archive. Package recovery implements it, and documents the methods.
type Recovery interface {
	Sync(context.Context) (redislog.State, error)
	Verify(context.Context) error
	Suspend(context.Context) (resume func(), err error)
	PublishTombstones(ctx context.Context, in redislog.State, version evtid.ID) error
	EndedWindows(context.Context) (evtid.ID, error)
}

// Stream gives access to all storage tiers of one stream.
type Stream struct {
	Redis    *redislog.Log
	Archive  archive.Archive
	Recovery Recovery
	Observer notice.Observer
	// Snapshots is nil if entity snapshots are stored in Redis.
	Snapshots *snapshotstore.Store
	// Flush archives the records that are in Redis, for an erasure.
	Flush func(context.Context) error
	// InvalidateCopies keeps this process from serving removed records from memory.
	InvalidateCopies func()
}

func (s Stream) name() evtlog.StreamName { return s.Redis.Stream() }

// syncedWatermark recovers the stream if necessary, and returns the published watermark. It fails
// unless s.Archive is the stream's archive. The result is zero if the stream does not exist.
func (s Stream) syncedWatermark(ctx context.Context) (evtid.ID, error) {
	if s.Archive == nil {
		return evtid.ID{}, s.checkUnarchived(ctx)
	}
	state, err := s.Recovery.Sync(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	if !state.Ready() {
		return evtid.ID{}, nil
	}
	return state.Published, nil
}

// checkUnarchived returns an error if any process is known to archive the stream.
func (s Stream) checkUnarchived(ctx context.Context) error {
	state, err := s.Redis.Epoch().State(ctx)
	if err != nil {
		return err
	}
	if s.Redis.IsArchived() || state.Settings.Archive != "" || !state.Published.IsZero() {
		return fmt.Errorf("%s is archived in an archive that this process does not use; specify that archive, or run evtlog restore", s.name())
	}
	return nil
}

// trimExpired removes the archived records at or below through from Redis, and returns the ID that
// it reached. That is the lower of through and the published watermark, unless the error is a
// [*redislog.HeldError].
func (s Stream) trimExpired(ctx context.Context, through evtid.ID) (evtid.ID, error) {
	for {
		published, err := s.syncedWatermark(ctx)
		through = evtid.Earlier(through, published)
		if err != nil {
			return through, err
		}
		if through.IsZero() {
			return through, nil
		}
		res, err := s.Redis.TrimExpired(ctx, through, published)
		s.reportTrim(res)
		if err == nil && res.Held != nil {
			return res.Held.Through, res.Held
		}
		if !redislog.IsOutdated(err) {
			return through, err
		}
	}
}

// reportTrim emits the notices for a trim.
func (s Stream) reportTrim(res redislog.TrimResult) {
	if res.Removed > 0 {
		s.Observer.Emit(notice.Trimmed{Stream: s.name(), Through: res.Through, Removed: res.Removed})
	}
	for _, g := range res.Skipped {
		s.Observer.Emit(g.Lost(s.name(), "expired before the group finished them"))
	}
}

// Trim removes the records at or below through from Redis, and returns how many it removed, even
// with an error. It first calls flush if some of the records are not archived yet. s.Archive may be
// nil for a stream without an archive.
func (s Stream) Trim(ctx context.Context, through evtid.ID, flush func(context.Context) error) (removed int64, err error) {
	for {
		published, err := s.archiveThrough(ctx, through, flush)
		if err != nil {
			return removed, err
		}
		res, err := s.Redis.TrimThrough(ctx, through, published)
		removed += res.Removed
		s.reportTrim(res)
		if redislog.IsOutdated(err) {
			continue
		}
		if err != nil {
			return removed, err
		}
		if res.Held != nil {
			return removed, res.Held
		}
		return removed, s.checkTrimmed(ctx, through)
	}
}

// archiveThrough makes sure that the records up to through are archived, and returns the published
// watermark. Without an archive it returns the zero ID, or an error if another process archives the
// stream.
func (s Stream) archiveThrough(ctx context.Context, through evtid.ID, flush func(context.Context) error) (evtid.ID, error) {
	published, err := s.syncedWatermark(ctx)
	if err != nil {
		return published, err
	}
	if !published.Less(through) {
		return published, nil
	}
	if s.Archive == nil {
		return evtid.ID{}, s.checkNoArchiver(ctx)
	}
	if err := flush(ctx); err != nil {
		return evtid.ID{}, err
	}
	published, err = s.syncedWatermark(ctx)
	if err != nil {
		return published, err
	}
	if published.Less(through) {
		return published, fmt.Errorf("archiving has not reached record %s; run evtlog doctor, and trim again", through)
	}
	return published, nil
}

// checkNoArchiver returns an error if another process holds the archiver's lease. This detects an
// archiver that has not stored its archive's identity yet.
func (s Stream) checkNoArchiver(ctx context.Context) error {
	leased, err := s.Redis.Lease(redislog.ArchiveLease).Exists(ctx)
	if err != nil {
		return err
	}
	if leased {
		return errors.New("another process is archiving the stream; specify the archive that it uses")
	}
	return nil
}

// checkTrimmed returns an error if Redis still contains a record at or below through. The trim
// script can decline to trim, for example if another Redis client has just created a group.
func (s Stream) checkTrimmed(ctx context.Context, through evtid.ID) error {
	left, err := s.Redis.PageBefore(ctx, evtid.ID{}, through, 1)
	if len(left) > 0 {
		return fmt.Errorf("record %s cannot be trimmed from Redis yet; run evtlog doctor, and trim again", left[0].ID)
	}
	return err
}

// HasDeadStream reports whether Redis or the archive knows the dead-letter stream, even as an empty one.
func (s Stream) HasDeadStream(ctx context.Context) (bool, error) {
	name := s.name().Dead()
	if name.Check() != nil { // no consumer of s can start
		return false, nil
	}
	_, empty, err := s.Redis.Empty(ctx)
	if err != nil {
		return false, err
	}
	if !empty || s.Archive == nil {
		return !empty, nil
	}
	w, err := s.Archive.Watermark(ctx, name)
	return !w.IsZero(), err
}

// Upload brings the bucket up to date, if the archive has a bucket.
func (s Stream) Upload(ctx context.Context) error {
	if b, ok := s.Archive.(tier.BucketArchive); ok {
		return b.Upload(tier.WithNow(ctx, s.Redis.Clock().Now()), s.name())
	}
	return nil
}
