package runtime

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// With Commit durability, the log that users see is the archive. A record that only Redis stores
// may be lost, and its writer then appends it again under another ID, so nobody may act on such a
// record.
//
// A process that does not write the stream learns its durability from the epoch check, together
// with each read. Preconditions and entities still read unarchived records, and wait for the archive
// before they reveal one.

// isVisible reports whether users may see a record that was read from Redis in the epoch of state.
func isVisible(id evtid.ID, state redislog.State) bool {
	return !state.Settings.Commit || !state.Published.Less(id)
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
// if appends do not wait. A dead-letter stream has Commit durability only to be archived promptly.
func (s *Stream) publisherArchiveWait() func(context.Context, evtid.ID) error {
	if s.cfg.Durability != Commit || s.role == deadLetterRole {
		return nil
	}
	return func(ctx context.Context, id evtid.ID) error { return s.confirm(ctx, id, nil) }
}
