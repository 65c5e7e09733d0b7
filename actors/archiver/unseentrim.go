package archiver

import (
	"context"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/notice"
)

// A loss detector reports the records that its process has appended or seen. The checks of this
// file find records above the watermark that another program has removed, and that no detector may
// know. A new watermark and a new checkpoint both destroy the evidence, so a check precedes each.

// unseenRemovals has what an archiver remembers of such removals.
type unseenRemovals struct {
	// first is the stream at the first pass, if nothing was archived then. Earlier removals are no loss.
	first redislog.StreamHead
	// reported is the end of the last report.
	reported evtid.ID
}

// trimmedPast reports whether another program has removed the record at the watermark w, and
// perhaps newer ones.
func (u *unseenRemovals) trimmedPast(h redislog.StreamHead, w evtid.ID) bool {
	if w.IsZero() {
		return u.first.Removed < h.Removed && u.first.Oldest != h.Oldest
	}
	return w.Less(h.Oldest) && (h.Trimmed.Less(w) || h.OldestRemoved() || h.RemovedSinceEmpty())
}

// newDeletion returns deleted, unless that record was deleted before the first pass.
func (u *unseenRemovals) newDeletion(deleted evtid.ID) evtid.ID {
	if deleted == u.first.Deleted {
		return evtid.ID{}
	}
	return deleted
}

// through returns the id up to which records above the watermark w may have been removed.
func (u *unseenRemovals) through(h redislog.StreamHead, w evtid.ID) evtid.ID {
	deleted := u.newDeletion(h.Deleted)
	switch {
	case h.Empty:
		return h.Last
	case h.OldestUnbranded && u.trimmedPast(h, w):
		return evtid.Later(deleted, h.Oldest.Prev())
	}
	return deleted
}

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
	if w.IsZero() {
		a.unseen = unseenRemovals{first: head, reported: removed}
		if head.Empty {
			a.unseen.reported = head.Last
		}
		return nil
	}
	if a.unseen.trimmedPast(head, w) { // also if a rewind has raised the trim mark above live records
		removed = head.Oldest.Prev()
	}
	return a.reportUnseen(ctx, w, removed)
}

// checkRun reports the records that a run may lack: deleted ones, and those that were trimmed
// before its first record, if another program has appended that record.
func (a *Archiver) checkRun(ctx context.Context, run redislog.Run) error {
	through := a.unseen.newDeletion(run.Deleted)
	if first := run.Records[0]; first.Unbranded {
		head, err := a.log.Head(ctx)
		if err != nil {
			return err
		}
		if head.Oldest.IsZero() || a.unseen.trimmedPast(head, a.w) {
			through = evtid.Later(through, first.ID.Prev())
		}
	}
	return a.reportUnseen(ctx, a.w, through)
}

// reportUnseen reports the ids between the watermark w and through, each once. Redis does not say
// which of them had records.
func (a *Archiver) reportUnseen(ctx context.Context, w, through evtid.ID) error {
	span := redislog.Span{After: evtid.Later(w, a.unseen.reported), To: through}
	if span.Empty() {
		return nil
	}
	published, err := a.log.PublishedWatermark(ctx)
	if err != nil || published != w { // another process has archived, and may have trimmed
		return err
	}
	a.unseen.reported = through
	a.lost(notice.Lost{
		Stream: a.cfg.Stream, After: span.After, To: span.To, Uncertain: true,
		Reason: "another program has removed records before they were archived; use a retention in place of MAXLEN, XTRIM, XDEL, XDELEX and XACKDEL",
	})
	return nil
}
