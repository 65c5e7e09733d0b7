package upkeep

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
)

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
