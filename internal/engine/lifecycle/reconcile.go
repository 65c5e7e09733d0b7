package lifecycle

import (
	"context"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Reconcile advances an archive that was restored from a backup to the watermark that is published
// in Redis. It copies the records that Redis still contains, and records the others as lost. The next
// recovery then accepts the archive, whatever its identity.
func (s Stream) Reconcile(ctx context.Context) error {
	forked, err := s.hasForked(ctx)
	if err != nil {
		return err
	}
	if forked { // recorded first, because advancing the archive hides the evidence
		if err := s.Redis.Epoch().Forget(ctx); err != nil {
			return err
		}
	}
	if err := s.AdvanceArchive(ctx); err != nil {
		return err
	}
	if forked {
		if err := s.Redis.Epoch().ForgetWatermark(ctx); err != nil {
			return err
		}
	}
	return s.Redis.Epoch().ForgetArchive(ctx)
}

// hasForked reports whether Redis may lack records of this archive below the published watermark,
// because the stream was continued with another archive. Recovery would not compare those records, so
// it must restore the whole stream, as after a flush of Redis.
func (s Stream) hasForked(ctx context.Context) (bool, error) {
	state, err := s.Redis.Epoch().State(ctx)
	if err != nil {
		return false, err
	}
	if state.Phase == redislog.Missing {
		return true, nil
	}
	watermark, err := s.Archive.Watermark(ctx, s.name())
	if err != nil {
		return false, err
	}
	if watermark.IsZero() || state.Published.Less(watermark) { // recovery compares the records above the published watermark
		return false, nil
	}
	page, _, err := s.Redis.Page(ctx, watermark.Prev(), watermark, 1)
	if err != nil {
		return false, err
	}
	trimmed, err := s.Redis.Trimmed(ctx) // read after the page, to include a concurrent trim
	return len(page) == 0 && trimmed.Less(watermark), err
}

// AdvanceArchive is the part of [Stream.Reconcile] that writes to the archive. It does not change Redis.
func (s Stream) AdvanceArchive(ctx context.Context) error {
	for {
		published, err := s.Redis.PublishedWatermark(ctx)
		if err != nil {
			return err
		}
		watermark, err := s.Archive.Watermark(ctx, s.name())
		if err != nil {
			return err
		}
		if !watermark.Less(published) {
			return nil
		}
		page, _, err := s.Redis.Page(ctx, watermark, published, pageSize)
		if err != nil {
			return err
		}
		lost := published
		if len(page) > 0 {
			removed, err := s.Redis.Removed(ctx) // read after the page, to include a concurrent trim
			if err != nil {
				return err
			}
			lost = evtid.Earlier(removed, published)
		}
		if watermark.Less(lost) {
			err = s.Archive.Drop(ctx, s.name(), archive.Floor{Lost: []archive.Span{{First: watermark.Next(), Last: lost}}})
		} else {
			_, err = s.Archive.Append(ctx, s.name(), watermark, page)
		}
		if err != nil {
			return err
		}
	}
}
