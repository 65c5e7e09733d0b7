package archiver

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
)

// A loss detector reports the records that its process has appended or seen. The checks of this
// file find a foreign trim past the watermark where no detector may know the records.

// checkDowntime reports a trim past the watermark w that came before this process's first pass.
func (a *Archiver) checkDowntime(ctx context.Context, w evtid.ID) error {
	removed, err := a.log.Removed(ctx)
	if err != nil {
		return err
	}
	head, err := a.log.Head(ctx)
	if err != nil {
		return err
	}
	if trimmedPast(head, w) { // also if a rewind has raised the trim mark above live records
		removed = head.Oldest.Prev()
	}
	return a.reportUnseen(ctx, redislog.Span{After: w, To: removed})
}

// checkProducer reports a trim between the watermark and the first record of a run, if another
// program has appended that record.
func (a *Archiver) checkProducer(ctx context.Context, first evtlog.Record) error {
	if !first.Unbranded {
		return nil
	}
	head, err := a.log.Head(ctx)
	if err != nil || !trimmedPast(head, a.w) {
		return err
	}
	return a.reportUnseen(ctx, redislog.Span{After: a.w, To: first.ID.Prev()})
}

// reportUnseen reports a span that begins at the watermark, once. Redis does not say whether the
// span had records.
func (a *Archiver) reportUnseen(ctx context.Context, span redislog.Span) error {
	if span.After.IsZero() || span.Empty() || span == a.unseen {
		return nil
	}
	published, err := a.log.PublishedWatermark(ctx)
	if err != nil || published != span.After { // another process has archived, and may have trimmed
		return err
	}
	a.unseen = span
	a.lost(evtlog.Lost{
		Stream: a.cfg.Stream, After: span.After, To: span.To, Uncertain: true,
		Reason: "another program has removed records past the end of the archive; use a retention in place of XTRIM or MAXLEN",
	})
	return nil
}
