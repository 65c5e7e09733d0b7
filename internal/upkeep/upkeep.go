// Package upkeep changes the old end of a stream, in Redis, archive and bucket together.
//
// keeper.go is the actor that expires and uploads. The other files are for operators.
// Records are removed from Redis first and from the bucket last, and every step is safe to repeat.
package upkeep

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/bucket"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/notice"
)

// pageSize is the number of live records that are read at once.
const pageSize = 1000

// Stream is one stream in all its tiers.
type Stream struct {
	Redis    *redislog.Log
	Archive  archive.Archive
	Observer notice.Observer
}

func (s Stream) name() evtlog.StreamName { return s.Redis.Stream() }

// tend brings the bucket up to date, if there is one.
func (s Stream) tend(ctx context.Context) error {
	if b, ok := s.Archive.(bucket.Archive); ok {
		return b.Tend(ctx, s.name())
	}
	return nil
}

// watermarks returns the published watermark, and that of the archive, which is read after it.
func (s Stream) watermarks(ctx context.Context) (published, w evtid.ID, err error) {
	if published, err = s.Redis.PublishedWatermark(ctx); err == nil && s.Archive != nil {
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
		if through = evtid.Earlier(through, published); err != nil || through.IsZero() {
			return through, err
		}
		res, err := s.Redis.TrimThrough(ctx, through, published)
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
