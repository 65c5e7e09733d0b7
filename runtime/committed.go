package runtime

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/notice"
)

// With Commit durability, the log that users see is the archive. A record that only Redis stores
// may be lost, and its writer then appends it again under another ID, so nobody may act on such a
// record.
//
// Stream.reader still includes unarchived records, because preconditions and lags depend on them.

// hidesUnarchived reports whether the user has opened the stream with Commit durability. A
// dead-letter stream has that durability only so that it is archived promptly: its appends do not
// wait, and it may lack an archive.
func (s *Stream) hidesUnarchived() bool {
	return s.cfg.Durability == Commit && s.role != deadLetterRole
}

// archivedEnd returns the ID up to which records are archived. The watermark published in Redis counts
// too, so that a read from an outdated copy of the archive fails instead of ending early.
func (s *Stream) archivedEnd(ctx context.Context) (evtid.ID, error) {
	published, err := s.redis.PublishedWatermark(ctx)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("cannot read %s: %w", s.name, err)
	}
	w, err := s.reader.Watermark(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	return evtid.Later(w, published), nil
}

// read returns the records of a window that users may see. The key "" means the whole stream.
func (s *Stream) read(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	if !s.hidesUnarchived() {
		return s.reader.ReadKey(ctx, key, w)
	}
	return func(yield func(evtlog.Record, error) bool) {
		archived, err := s.archivedPart(ctx, w)
		if err != nil {
			yield(evtlog.Record{}, err)
			return
		}
		if archived.After.Less(archived.To) {
			s.reader.ReadKey(ctx, key, archived)(yield)
		}
	}
}

// archivedPart ends a window at the watermark. The result is empty unless After < To.
func (s *Stream) archivedPart(ctx context.Context, w evtlog.Window) (evtlog.Window, error) {
	if err := w.Check(); err != nil {
		return w, err
	}
	end, err := s.archivedEnd(ctx)
	w.To = evtid.Earlier(cmp.Or(w.To, end), end)
	return w, err
}

// last returns the ID of the newest record that users may see, or the zero ID.
func (s *Stream) last(ctx context.Context, key string) (evtid.ID, error) {
	if !s.hidesUnarchived() {
		return s.lastThrough(ctx, key, evtid.Max)
	}
	end, err := s.archivedEnd(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	if end.IsZero() {
		return end, nil
	}
	return s.lastThrough(ctx, key, end)
}

// awaitVisible returns nil once users may learn of a record that was just found in Redis. id may be zero.
func (s *Stream) awaitVisible(ctx context.Context, id evtid.ID) error {
	if !s.hidesUnarchived() {
		return nil
	}
	published, err := s.redis.PublishedWatermark(ctx)
	if err != nil {
		return err
	}
	if !published.Less(id) {
		return nil
	}
	err = s.awaitArchive(ctx, id)[0]
	if errors.Is(err, evtlog.ErrNotArchived) || errors.Is(err, errMissingEverywhere) {
		return fmt.Errorf("%w: record %s was lost before it was archived; try again", evtlog.ErrUnavailable, id)
	}
	if err != nil {
		return fmt.Errorf("record %s is not archived yet: %w", id, err)
	}
	return nil
}

// publisherArchiveWait returns the function with which the publisher waits for the archive, or nil
// without Commit durability.
func (s *Stream) publisherArchiveWait() func(context.Context, evtid.ID) error {
	if !s.hidesUnarchived() {
		return nil
	}
	return func(ctx context.Context, id evtid.ID) error { return s.confirm(ctx, id, nil) }
}

// handlerArchiveWait returns the function with which a consumer waits for the archive before it
// calls a handler, or nil if handlers do not wait.
func (g *Group) handlerArchiveWait() func(context.Context, []evtid.ID) (gone, missing []evtid.ID, err error) {
	if !g.stream.holdsDeliveries {
		return nil
	}
	return g.awaitRecords
}

// awaitRecords waits until the records are archived. gone lists the records that the archive has
// passed without storing, and missing lists those that Redis has lost and the archive has not
// reached. Checking the watermark is not enough, because the watermark also moves past records that
// Redis has lost.
func (g *Group) awaitRecords(ctx context.Context, ids []evtid.ID) (gone, missing []evtid.ID, err error) {
	ids = g.stream.waiters.Unconfirmed(ids)
	for i, result := range g.stream.awaitArchive(ctx, ids...) {
		switch {
		case errors.Is(result, evtlog.ErrNotArchived):
			gone = append(gone, ids[i])
		case errors.Is(result, errMissingEverywhere):
			missing = append(missing, ids[i])
		case result != nil:
			return nil, nil, result
		}
	}
	return gone, missing, g.reportExpired(ctx, gone)
}

// reportExpired reports the records that the group skips although their appends may have succeeded.
func (g *Group) reportExpired(ctx context.Context, gone []evtid.ID) error {
	if len(gone) == 0 {
		return nil
	}
	s := g.stream
	f, err := s.archive.Floor(ctx, s.name)
	if err != nil {
		return err
	}
	for _, id := range gone {
		if !f.Deleted.Less(id) {
			s.rt.cfg.Observer.Emit(notice.Lost{
				Stream: s.name, Group: g.name, After: id.Prev(), To: id,
				Reason: "the record expired or was deleted while the group waited for the archive",
			})
		}
	}
	return nil
}
