// Package lifecycle changes the old end of a stream, in Redis, archive and bucket together.
//
// expire.go is the actor that expires and uploads. The other files serve the calls of operators.
// Records are removed from Redis first and from the bucket last, and every step is safe to repeat.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

// pageSize is the number of live records that are read at once.
const pageSize = 1000

// Stream is one stream in all its tiers.
type Stream struct {
	Redis    *redislog.Log
	Archive  archive.Archive
	Observer notice.Observer
	// Snapshots is nil if entity snapshots are stored in Redis.
	Snapshots *snapshotstore.Store
}

func (s Stream) name() evtlog.StreamName { return s.Redis.Stream() }

// tend brings the bucket up to date, if there is one.
func (s Stream) tend(ctx context.Context) error {
	if b, ok := s.Archive.(tier.BucketArchive); ok {
		return b.Upload(ctx, s.name())
	}
	return nil
}

// watermarks returns the published watermark, and that of the archive, which is read after it.
func (s Stream) watermarks(ctx context.Context) (published, w evtid.ID, err error) {
	published, err = s.Redis.PublishedWatermark(ctx)
	if err == nil && s.Archive != nil {
		w, err = s.Archive.Watermark(ctx, s.name())
	}
	return published, w, err
}

// archived returns the published watermark, or an error if the archive does not reach it.
func (s Stream) archived(ctx context.Context) (evtid.ID, error) {
	published, w, err := s.watermarks(ctx)
	if err == nil && w.Less(published) {
		err = fmt.Errorf("%s is archived through %s in an archive that was not given; give that one, or run evtlog restore", s.name(), published)
	}
	return published, err
}

// trim removes the archived records at or below through from Redis. It returns the lower of
// through and the published watermark, or a lower id with a [*redislog.HeldError].
func (s Stream) trim(ctx context.Context, through evtid.ID) (evtid.ID, error) {
	for {
		published, err := s.archived(ctx)
		through = evtid.Earlier(through, published)
		if err != nil || through.IsZero() {
			return through, err
		}
		res, err := s.Redis.TrimExpired(ctx, through, published)
		s.report(res, "they expired before the group had finished them")
		if err == nil && res.Held != nil {
			return res.Held.Through, res.Held
		}
		if _, moved := errors.AsType[*redislog.WatermarkError](err); !moved {
			return through, err
		}
	}
}

// report emits the notices of a trim. reason is for the groups that skip records.
func (s Stream) report(res redislog.TrimResult, reason string) {
	if res.Removed > 0 {
		s.Observer.Emit(notice.Trimmed{Stream: s.name(), Through: res.Through, Removed: res.Removed})
	}
	for _, g := range res.Skipped {
		s.Observer.Emit(g.Lost(s.name(), reason))
	}
}

// Reconcile raises a restored archive to the published watermark: with the records that Redis still
// has, and with a stored gap for the others. It changes nothing in Redis, so no group goes back, and
// archivers wait until it has finished.
func (s Stream) Reconcile(ctx context.Context) error {
	for {
		published, w, err := s.watermarks(ctx)
		if err != nil || !w.Less(published) {
			return err
		}
		page, _, err := s.Redis.Page(ctx, w, published, pageSize)
		if err != nil {
			return err
		}
		lost := published
		if len(page) > 0 {
			removed, err := s.Redis.Removed(ctx) // after the page, so that it covers a trim meanwhile
			if err != nil {
				return err
			}
			lost = evtid.Earlier(removed, published)
		}
		if w.Less(lost) {
			err = s.Archive.Drop(ctx, s.name(), archive.Floor{Lost: []archive.Span{{First: w.Next(), Last: lost}}})
		} else {
			_, err = s.Archive.Append(ctx, s.name(), w, page)
		}
		if err != nil {
			return err
		}
	}
}

// Trim removes the records at or below through from Redis, and returns their number, also with an
// error. It calls flush if some of them are not archived yet. s.Archive is nil for a stream that
// has no archive.
func (s Stream) Trim(ctx context.Context, through evtid.ID, flush func(context.Context) error) (removed int64, err error) {
	if err := s.checkSameLog(ctx); err != nil {
		return 0, err
	}
	for {
		published, err := s.archivedThrough(ctx, through, flush)
		if err != nil {
			return removed, err
		}
		res, err := s.Redis.TrimThrough(ctx, through, published)
		removed += res.Removed
		s.report(res, "they were trimmed on request before the group had finished them")
		if _, moved := errors.AsType[*redislog.WatermarkError](err); moved {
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

// archivedThrough returns the published watermark once it has reached through. For a stream without
// an archive it returns the zero ID, unless Redis shows that another process has one.
func (s Stream) archivedThrough(ctx context.Context, through evtid.ID, flush func(context.Context) error) (evtid.ID, error) {
	published, err := s.archived(ctx)
	if err != nil || !published.Less(through) {
		return published, err
	}
	if s.Archive == nil {
		return evtid.ID{}, s.checkNoArchiver(ctx)
	}
	if err := flush(ctx); err != nil {
		return evtid.ID{}, err
	}
	published, err = s.archived(ctx)
	if err == nil && published.Less(through) {
		err = fmt.Errorf("the archive has not reached %s; run evtlog doctor, and trim again", through)
	}
	return published, err
}

// checkNoArchiver finds an archiver that has not published a watermark yet.
func (s Stream) checkNoArchiver(ctx context.Context) error {
	leased, err := s.Redis.Leased(ctx, "archive")
	if leased {
		return errors.New("another process is archiving it; give that archive")
	}
	return err
}

// checkTrimmed returns an error if Redis still has a record at or below through. The trim script
// waits, for example, until the archiver has noticed a trim by another program.
func (s Stream) checkTrimmed(ctx context.Context, through evtid.ID) error {
	left, err := s.Redis.PageBefore(ctx, evtid.ID{}, through, 1)
	if len(left) > 0 {
		return fmt.Errorf("redis cannot trim %s yet; run evtlog doctor, and trim again", left[0].ID)
	}
	return err
}

// FirstUpload has the keeper upload the first records of a stream at once, so that SQL finds a file.
// The next upload extends that object, and a stream without records costs nothing. The zero value is
// ready, and it is safe for concurrent use.
type FirstUpload struct {
	// keeper is nil without a bucket. It is also nil before the keeper starts, with a pass.
	keeper atomic.Pointer[supervise.Component]
}

// firstRecords is the keeper's message from [FirstUpload].
type firstRecords struct{}

// Observer returns the observer for the stream's archiver. It passes each notice on to next.
func (u *FirstUpload) Observer(next notice.Observer) notice.Observer {
	return func(n notice.Notice) {
		next.Emit(n)
		folded, ok := n.(notice.Folded)
		if keeper := u.keeper.Load(); ok && folded.After.IsZero() && keeper != nil {
			keeper.Send(firstRecords{})
		}
	}
}
