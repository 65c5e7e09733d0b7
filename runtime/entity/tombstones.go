package entity

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// An entity looks up its key's tombstone whenever the version of the stream's tombstones has changed, and
// waits while an erasure has locked the key. The version is cached, so an append carries it as a precondition,
// and a turn that has read the log without appending checks it again. Package lifecycle has the other side.

// An entity checks its locked key every lockPollInterval, and fails its calls after maxLockWait.
const maxLockWait, lockPollInterval = 2 * time.Second, 20 * time.Millisecond

var errRevived = errors.New("the key was erased, but its records were put back from an older copy; erase the key again")

// lockedError matches [evtlog.ErrUnavailable], which callers retry, but omits that error's text about Redis.
type lockedError struct{}

func (lockedError) Error() string {
	return "the key is being erased or removed; try again later, or repeat the erasure if it was interrupted"
}

func (lockedError) Unwrap() error { return evtlog.ErrUnavailable }

// checkTombstone brings h.tombstone up to the given version, and discards a state that contains erased records.
func (h *history[S, E]) checkTombstone(ctx context.Context, version evtlog.ID) error {
	if version != h.tombstoneVersion {
		t, err := h.log.Tombstone(ctx, h.key, version)
		if err != nil {
			return err
		}
		h.tombstone, h.tombstoneVersion = t, version
	}
	if h.tombstone.Covers(h.first) {
		h.discardState()
	}
	return nil
}

// confirmTombstone returns [redislog.ErrNewTombstones] if an erasure has begun since checkTombstone, because a
// replay may then have found only a part of the key's records. An empty key is always checked, because another
// process may have created and erased it, and a retry must then find its request in the tombstone.
func (h *history[S, E]) confirmTombstone(ctx context.Context) error {
	if !h.hasUnconfirmedReplay && h.count > 0 {
		return nil
	}
	if err := h.log.ConfirmTombstones(ctx, h.tombstoneVersion); err != nil {
		return err
	}
	h.hasUnconfirmedReplay = false
	return nil
}

// explainReplay returns the outcome of a replay that has ended with err, taking erasures into account.
func (h *history[S, E]) explainReplay(ctx context.Context, err error) error {
	h.hasUnconfirmedReplay = true
	if h.tombstone.Covers(h.first) {
		return errRevived
	}
	mayBeHalfErased := errors.Is(err, evtlog.ErrGap) || errors.Is(err, evtlog.ErrConflict)
	if !mayBeHalfErased {
		return err
	}
	if err := h.confirmTombstone(ctx); err != nil {
		return err
	}
	return err
}

// openTombstones is a tombstone log that was opened after Redis had published version.
type openTombstones struct {
	*tombstone.Log
	version evtlog.ID
}

// tombstoneVersion returns [entitylog.Removals.Tombstones].
func (l *streamLog) tombstoneVersion(ctx context.Context) (evtlog.ID, error) {
	if l.stream.Archive == nil {
		return evtlog.ID{}, nil
	}
	state, err := l.stream.AwaitReadable(ctx)
	return state.Tombstones, err
}

func (l *streamLog) Tombstone(ctx context.Context, key string, version evtlog.ID) (tombstone.Tombstone, error) {
	known := l.tombstones.Load()
	start := time.Now()
	for {
		isCached := known != nil && known.version == version
		if !isCached {
			log, err := tombstone.Open(ctx, l.stream.Archive, l.stream.Name)
			if err != nil {
				return tombstone.Tombstone{}, err
			}
			known = &openTombstones{log, version}
			l.tombstones.Store(known)
		}
		t, locked, err := known.Find(ctx, key)
		if !locked {
			return t, err
		}
		if !isCached && time.Since(start) > maxLockWait {
			return tombstone.Tombstone{}, lockedError{}
		}
		known = nil
		if err := supervise.Wait(ctx, lockPollInterval); err != nil {
			return tombstone.Tombstone{}, fmt.Errorf("%w: %w", err, lockedError{})
		}
	}
}

func (l *streamLog) ConfirmTombstones(ctx context.Context, version evtlog.ID) error {
	isOnlyProcess := l.stream.Snapshots != nil // in a data directory, each erasure invalidates the cache
	if known := l.removals.Load(); isOnlyProcess && known.fresh() && known.Tombstones == version {
		return nil
	}
	current, err := l.tombstoneVersion(ctx)
	if err != nil {
		return err
	}
	if current != version {
		l.removals.Store(nil)
		return redislog.ErrNewTombstones
	}
	return nil
}

func (l *streamLog) HalfErased(ctx context.Context) (tombstone.Set, error) {
	log, err := tombstone.Open(ctx, l.stream.Archive, l.stream.Name)
	if err != nil {
		return tombstone.Set{}, err
	}
	return log.After(ctx, log.Settled)
}
