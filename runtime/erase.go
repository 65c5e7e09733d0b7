package runtime

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
)

// Erase removes all records and dead letters with the given keys from Redis, the archive and the
// bucket, and returns how many it removed. Other records keep their IDs, and reads report no gap.
// Erase requires an archive from package archive/history. It also works on a read-only stream.
//
// Erase is expensive, so pass many keys in one call. It trims Redis up to the newest matching
// record, moves all archived records to the bucket, and rewrites every object that contains one of
// the keys. If a group of another Redis client still needs older records, only the matching records
// are removed from Redis.
//
// Erase does not wait for consumer groups. It removes their unread and pending copies, as well as
// nested dead letters. A handler that is working on an erased record is cancelled with
// [evtlog.ErrNotOwner], and its result is discarded. The stored error messages of all pending
// records are removed too, because any of them may mention an erased key.
//
// After Erase has returned, no new read, follower or delivery in this runtime returns the records.
// Other processes stop returning them within three seconds.
//
// Erase first archives a tombstone for each key, which contains a salted hash of the key and the ID up
// to which it is erased. The records then stay erased after a loss of Redis, a retry, or a restore with
// the same bucket. Records that are appended later are kept. During the erasure, calls to the keys'
// entities wait for up to two seconds, and then fail with [evtlog.ErrUnavailable].
//
// If another Redis client has written a matching entry whose ID or size evtlog does not support,
// Erase removes everything else and returns an error that names the entry.
//
// After any error, call Erase again. See docs/reference/limits.md for the places where erased bytes can
// remain.
func (s *Stream) Erase(ctx context.Context, keys ...string) (erased int, err error) {
	for _, key := range keys {
		if evtlog.CheckKey(key) != nil {
			return 0, configError("key", key, keyRule)
		}
	}
	if err := s.Admin().CheckArchive(ctx); err != nil {
		return 0, err
	}
	erased, incomplete := s.eraseOwn(ctx, keys)
	if _, restIsErased := errors.AsType[*lifecycle.UnarchivableError](incomplete); incomplete != nil && !restIsErased {
		return erased, incomplete
	}
	for dead, err := range s.Admin().DeadStreams(ctx) { // parents first, so that a record that is being dead-lettered cannot escape
		if err != nil {
			return erased, err
		}
		n, err := dead.eraseOwn(ctx, keys)
		erased += n
		if err != nil {
			return erased, err
		}
	}
	return erased, incomplete
}

// eraseOwn erases keys in the stream and its groups, but not in its dead-letter stream.
func (s *Stream) eraseOwn(ctx context.Context, keys []string) (int, error) {
	defer s.activity.Touch() // a catch-up stream may need refilling
	n, err := s.tiers().Erase(ctx, keys)
	if err != nil {
		return n, fmt.Errorf("cannot erase records from %s: %w", s.name, err)
	}
	return n, nil
}

// invalidateCopies keeps this runtime's followers and consumers from delivering removed records from memory.
func (s *Stream) invalidateCopies() {
	s.rt.copies.Invalidate()
	for _, c := range s.rt.Consumers() {
		if c.group.stream.node == s.node { // dead-letter streams share the node
			c.actor.Recheck()
		}
	}
}

// archiveNow returns once the records in Redis are archived, by this process or another.
func (s *Stream) archiveNow(ctx context.Context) error {
	s.requestArchiving(ctx)
	return s.archiver.Flush(ctx)
}

// Delete closes the stream and removes its records, groups and dead letters from Redis, the archive
// and the bucket. It also works on a read-only stream. After an error, call it again.
//
// Close the stream in all other processes first, because they would recreate it. Delete fails if
// another process is archiving the stream, or if the stream was opened without its archive. If the
// stream uses a bucket, open it with that bucket as well: Delete detects a missing bucket only if
// some records exist nowhere else.
func (s *Stream) Delete(ctx context.Context) error {
	if err := s.Admin().CheckArchive(ctx); err != nil {
		return err
	}
	defer s.rt.copies.Invalidate()
	// On a full disk, Close cannot archive the newest records, which are about to be deleted anyway.
	if err := s.Close(ctx); err != nil && !errors.Is(err, evtlog.ErrNoSpace) {
		return fmt.Errorf("cannot delete %s: %w", s.name, err)
	}
	if err := s.deleteFromTiers(ctx); err != nil {
		return fmt.Errorf("cannot delete %s: %w", s.name, err)
	}
	return nil
}

func (s *Stream) deleteFromTiers(ctx context.Context) error {
	var dead []lifecycle.Stream
	for part, err := range s.Admin().DeadStreams(ctx) {
		if err != nil {
			return err
		}
		dead = append(dead, part.tiers())
	}
	return lifecycle.Delete(ctx, s.tiers(), dead)
}
