package archiver

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/floor"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/notice"
)

// reportBelowWatermark reports the live records of a rewound span that the archive lacks. They
// were appended after Redis had lost the watermark, with ids below it, so they cannot be archived.
func (a *Archiver) reportBelowWatermark(ctx context.Context, span redislog.Span) error {
	f, err := a.arch.Floor(ctx, a.cfg.Stream)
	if err != nil {
		return err
	}
	span.After = evtid.Later(span.After, f.Dropped) // records below it may have expired or been erased
	for !span.Empty() {
		page, _, err := a.log.Page(ctx, span.After, span.To, maxRun)
		if err != nil || len(page) == 0 {
			return err
		}
		span.After = page[len(page)-1].ID
		var archived []evtid.ID
		for r, err := range floor.SkipGaps(ctx, a.arch, a.cfg.Stream, archive.Range{After: page[0].ID.Prev(), To: span.After, AtLeast: span.To}) {
			if err != nil {
				return err
			}
			archived = append(archived, r.ID)
		}
		for _, s := range notArchived(page, archived) {
			a.lost(notice.Lost{
				Stream: a.cfg.Stream, After: s.After, To: s.To,
				Reason: "they were appended below the archive's watermark, after redis had lost archived records; XRANGE shows them until the next trim",
			})
		}
	}
	return nil
}

// notArchived returns the spans that hold the live records which are not archived, and no archived
// record. Both lists ascend.
func notArchived(live []evtlog.Record, archived []evtid.ID) (spans []redislog.Span) {
	extend := false
	for _, r := range live {
		for len(archived) > 0 && archived[0].Less(r.ID) {
			archived, extend = archived[1:], false
		}
		switch {
		case len(archived) > 0 && archived[0] == r.ID:
		case extend:
			spans[len(spans)-1].To = r.ID
		default:
			spans, extend = append(spans, redislog.Span{After: r.ID.Prev(), To: r.ID}), true
		}
	}
	return spans
}
