package upkeep

import (
	"context"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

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
