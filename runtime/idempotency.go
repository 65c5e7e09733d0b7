package runtime

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// This file restores idempotency keys after Redis has lost data. The last record of an append
// stores its idempotency key in a reserved field, so the keys can be read back from the archive.
// After a restart, failover or wipe, the append script rejects every unknown idempotency key, from
// any process, until the restore has finished.

const (
	defaultIdempotencyWindow = 5 * time.Minute
	// A writer without the archive checks every peerPoll whether another process has restored the keys,
	// for up to peerTimeout.
	peerPoll    = 50 * time.Millisecond
	peerTimeout = 5 * time.Second
	// erasureTimeout limits the read that checks whether the original record of a duplicate append
	// was erased.
	erasureTimeout = 3 * time.Second
)

func (s *Stream) idempotencyWindow() time.Duration {
	return cmp.Or(s.cfg.IdempotencyWindow, defaultIdempotencyWindow)
}

// keyRestores coordinates the restores of one stream's idempotency keys within this process.
type keyRestores struct {
	// running is a cancellable lock that allows one restore at a time.
	running chan struct{}
	// byPeer remembers that another process archives the stream, because Redis forgets that when it
	// is wiped.
	byPeer atomic.Bool
}

// KeySource implements [publisher.Log].
func (g preconditionLog) KeySource() redislog.KeySource {
	switch {
	case g.stream.archive != nil:
		return redislog.KeysFromArchive
	case g.stream.restores.byPeer.Load():
		return redislog.KeysFromPeer
	}
	return redislog.NoKeySource
}

// RestoreKeys implements [publisher.Log].
func (g preconditionLog) RestoreKeys(ctx context.Context, connection string) error {
	s := g.stream
	if s.archive == nil {
		return s.waitForRestoreByPeer(ctx)
	}
	s.activity.Touch() // if ctx ends first, keyRestorer finishes the work
	return s.restoreKeys(ctx, connection)
}

// restoreKeys copies the idempotency keys that Redis may have lost from the archive. If no restore
// is needed, it costs one Redis command.
func (s *Stream) restoreKeys(ctx context.Context, connection string) error {
	select {
	case s.restores.running <- struct{}{}:
		defer func() { <-s.restores.running }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	restore, err := s.redis.BeginKeyRestore(ctx, connection, s.idempotencyWindow())
	if restore == nil {
		return err
	}
	if err := s.archiver.WaitForBatchesInFlight(ctx); err != nil {
		return err
	}
	w, err := s.archive.Watermark(ctx, s.name)
	if err != nil {
		return err
	}
	if restore.After.Less(w) {
		for r, err := range tier.SkipGaps(ctx, s.archive, s.name, archive.Range{After: restore.After, To: w, AtLeast: w}) {
			if err != nil {
				return err
			}
			if err := restore.Add(ctx, r); err != nil {
				return err
			}
		}
	}
	return restore.Finish(ctx, w)
}

// waitForRestoreByPeer wakes the processes that have the archive, and waits until one has restored the keys.
func (s *Stream) waitForRestoreByPeer(ctx context.Context) error {
	s.restores.byPeer.Store(true)
	for polls := range int(peerTimeout / peerPoll) {
		restored, err := s.redis.KeysRestored(ctx)
		if err != nil {
			return err
		}
		if restored {
			return nil
		}
		if polls == 0 {
			_ = s.redis.RequestArchiving(ctx) // if the request is lost, the peer's periodic check restores the keys
		}
		if err := supervise.Wait(ctx, peerPoll); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: this process has no archive for %s, and no other process restored the keys within %s; start a process that uses the archive, or set StreamConfig.Archive (archive in the server configuration), or, if the stream no longer has an archive, delete the Redis key %s and restart this process",
		evtlog.ErrUnreachable, s.name, peerTimeout, redislog.IdempotencyRestoredKey(s.name))
}

// keyRestorer returns an actor that restores the idempotency keys before an append needs them. By
// that time the archive might be unavailable, or the appending process might have no access to it.
func (s *Stream) keyRestorer() supervise.Spec {
	return inBackground(s.activity.Periodic("idempotency", func(ctx context.Context) error {
		if err := s.restoreKeys(ctx, ""); err != nil {
			return activity.ErrUnfinished // other actors, and the appends, report the error
		}
		return nil
	}))
}

// inBackground makes an actor report that it is ready as soon as it starts, so that Open does not
// wait for its work.
func inBackground(spec supervise.Spec) supervise.Spec {
	return supervise.Spec{Name: spec.Name, New: func(self *supervise.Self) actor.Actor {
		self.Ready()
		return spec.New(self)
	}}
}

// Lost implements [publisher.Log]. It reports whether the original record of a duplicate append was
// lost or erased. A record that retention or expiry has removed does not count as lost.
func (g preconditionLog) Lost(ctx context.Context, first redislog.FirstAppend) (bool, error) {
	s, id := g.stream, first.ID
	live, published, err := s.redis.Page(ctx, id.Prev(), id, 1)
	if err != nil {
		return false, err
	}
	if len(live) > 0 {
		return false, nil
	}
	archived, err := s.redis.WasArchived(ctx, first)
	switch {
	case err != nil:
		return false, err
	case archived:
		return g.wasErased(ctx, id), nil
	case s.archive != nil:
		if err := s.archiver.WaitForBatchesInFlight(ctx); err != nil {
			return false, err
		}
		return g.isMissing(ctx, id)
	case published.IsZero():
		last, err := s.redis.Last(ctx) // trimming does not lower the last ID
		return last.Less(id), err
	}
	return published.Less(id), nil
}

// wasErased reports whether an archived record is known to be gone. If the archive does not reply,
// it returns false, so that the duplicate gets the same answer as before the erasure.
func (g preconditionLog) wasErased(ctx context.Context, id evtid.ID) bool {
	if g.stream.archive == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, erasureTimeout)
	defer cancel()
	missing, err := g.isMissing(ctx, id)
	return missing && err == nil
}

// isMissing reports whether the log lacks a record that has not expired.
func (g preconditionLog) isMissing(ctx context.Context, id evtid.ID) (bool, error) {
	s := g.stream
	if err := s.reader.CatchUp(ctx, id); err != nil {
		return false, err
	}
	found, err := s.firstRecord(ctx, g.key, evtlog.Window{After: id.Prev(), To: id})
	if err == nil {
		return found.ID.IsZero(), nil
	}
	if tier.AsGap(err) == nil {
		return false, err
	}
	f, err := s.archive.Floor(ctx, s.name)
	return f.Deleted.Less(id), err
}
