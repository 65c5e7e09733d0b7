package runtime

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// With Commit durability, the log that users see is the archive. A record that only Redis stores
// may be lost, and its writer then appends it again under another ID, so nobody may act on such a
// record.
//
// A process that does not write the stream learns its durability from the epoch check, together
// with each read. Preconditions and entities still read unarchived records, and wait for the archive
// before they reveal one.

// hidesUnarchived reports whether the user has opened the stream with Commit durability. A
// dead-letter stream has that durability only so that it is archived promptly: its appends do not
// wait, and it may lack an archive.
func (s *Stream) hidesUnarchived() bool {
	return s.cfg.Durability == Commit && s.role != deadLetterRole
}

// isVisible reports whether users may see a record that was read from Redis in the epoch of state.
func isVisible(id evtid.ID, state redislog.State) bool {
	return !state.Settings.Commit || !state.Published.Less(id)
}

// confirmRead returns the state that decides which records are visible, after they were read from
// Redis. before is a state from before that read.
func (s *Stream) confirmRead(ctx context.Context, before redislog.State) (redislog.State, error) {
	after, err := s.recovery.AwaitReadable(ctx)
	if err != nil {
		return after, err
	}
	if after.Settings.Commit && !after.Continues(before) {
		return after, fmt.Errorf("%w: Redis may have lost data of %s during the call; try again", evtlog.ErrRecovering, s.name)
	}
	return after, nil
}

// awaitVisible returns nil once users may learn of a record that was just found in Redis. id may be zero.
func (s *Stream) awaitVisible(ctx context.Context, id evtid.ID) error {
	state, err := s.recovery.AwaitReadable(ctx)
	if err != nil {
		return err
	}
	if isVisible(id, state) {
		return nil
	}
	if s.archive == nil {
		return fmt.Errorf("%w: record %s is not archived yet; try again", evtlog.ErrUnavailable, id)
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
