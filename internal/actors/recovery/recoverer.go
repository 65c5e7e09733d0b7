package recovery

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
	"github.com/evtlog/evtlog/notice"
)

const (
	// replyTimeout limits each short request to the archive. The archiver uses the same timeout.
	replyTimeout = 6 * time.Second
	// pollInterval is the time between two checks while another process recovers the stream.
	pollInterval = 20 * time.Millisecond
	// peerTimeout is how long a process without the archive waits for another process to recover the stream.
	peerTimeout = 5 * time.Second
)

// Stored describes the newest snapshot of a stream's group positions.
type Stored struct {
	// Exists is false if the archive has no snapshot.
	Exists   bool
	Settings redislog.Settings
	Backlogs []Backlog
}

// Snapshots stores a stream's group positions and settings in the archive. Package
// internal/actors/positions implements it. The writes return [evtlog.ErrRecovering] if in.Epoch has
// ended or another process has interfered.
type Snapshots interface {
	// Stored reads the newest snapshot.
	Stored(ctx context.Context) (Stored, error)
	// RestoreGroups performs the step [RestoreGroups]. watermark is the archive's watermark.
	RestoreGroups(ctx context.Context, in redislog.State, watermark evtid.ID) error
	// StoreSettings replaces the stored settings prev with next.
	StoreSettings(ctx context.Context, in redislog.State, prev, next redislog.Settings) error
	// UpdateBacklogs passes the stored backlogs to update, and stores the result if it has changed.
	UpdateBacklogs(ctx context.Context, in redislog.State, update func([]Backlog) (next []Backlog, changed bool)) error
}

// Config configures a [Recoverer].
type Config struct {
	Log *redislog.Log
	// Archive and Snapshots are nil in a process without the archive.
	Archive   archive.Archive
	Snapshots Snapshots
	// Settings are this process's settings, without the archive's identity. They are nil unless the
	// process writes the stream.
	Settings *redislog.Settings
	// OnlyWriter is true if no other process can use the stream, so that Settings may replace the
	// stored settings.
	OnlyWriter bool
	// ExcludeWriter, if not nil, pauses a writer that appends to the archive before Redis. In the middle of such an
	// append, Redis would seem to have lost records.
	ExcludeWriter func(context.Context, evtlog.StreamName) (resume func(), err error)
	// PurgeRevived is the method of lifecycle.Stream with that name. It is required if the stream has tombstones.
	PurgeRevived func(context.Context, redislog.State, tombstone.Set) error

	// Dead returns the Recoverer of this stream's dead-letter stream. For a dead-letter stream, Source is
	// the Recoverer of the original stream. Both may be nil. A dead-letter stream has no epoch until its
	// first record, so a process without the archive cannot wait for it to become ready. That process
	// waits for Source instead, which recovers its dead-letter stream first.
	Dead   func() *Recoverer
	Source *Recoverer

	// Activity lets the actor sleep while the stream is idle.
	Activity *activity.Tracker
	// Observer receives notice.RecoveryStarted, Recovered and Lost.
	Observer notice.Observer
}

// Recoverer recovers one stream, or waits for another process to do so. Its methods are safe for
// concurrent use, and do not need a running actor.
type Recoverer struct {
	cfg    Config
	log    *redislog.Log
	stream evtlog.StreamName

	// verified is the archive identity that last passed verification. While Redis stores the same
	// identity, verifyIdentity need not read the archive.
	verified atomic.Pointer[string]
	// observed are the settings that the actor last found in Redis.
	observed atomic.Pointer[redislog.Settings]
	// wasAbsent is true if the stream's key did not exist when this process opened the stream.
	wasAbsent atomic.Bool
	// requested is true if another process is waiting for the stream.
	requested atomic.Bool
	component atomic.Pointer[supervise.Component]
	// clock is the last reading of the Redis clock.
	clock atomic.Pointer[clockReading]
	// bucketLock allows one restore of the idempotency keys in the bucket at a time.
	bucketLock chan struct{}

	// rollbacks and checkedWatermark detect a second Redis (see secondredis.go).
	rollbacks        rollbacks
	checkedWatermark atomic.Pointer[evtid.ID]

	// lock allows one attempt at a time, and protects progress. It is a channel so that waiting for
	// it can be cancelled.
	lock     chan struct{}
	progress progress
	// lease is held during each attempt.
	lease *lease.Lease
}

// New returns the Recoverer of cfg.Log's stream. It performs no I/O.
func New(cfg Config) *Recoverer {
	return &Recoverer{cfg: cfg, log: cfg.Log, stream: cfg.Log.Stream(), lock: make(chan struct{}, 1), bucketLock: make(chan struct{}, 1), lease: newLease(cfg.Log)}
}

// Await returns the stream's state once the stream is ready, and initialises a new stream. If the
// stream is ready already, Await costs one Redis script and does not use the archive. A stream
// without an archive never becomes ready, and its state is returned immediately.
//
// The error is a [*WrongArchiveError], a [*SettingsError], an error of Redis, or
// [evtlog.ErrRecovering] with the reason for the wait. Call Await again after any of them.
func (r *Recoverer) Await(ctx context.Context) (redislog.State, error) {
	return r.await(ctx, r.ownGoal(always))
}

// AwaitReadable is like [Recoverer.Await] for a caller that reads the archive too. The first call
// verifies the archive's identity.
//
// AwaitReadable does not create a stream. If the stream has no epoch and the archive has nothing to
// restore, AwaitReadable may therefore succeed with a state that is not ready. That state's Published and
// Trimmed are the archive's watermark, and whatever the caller read from Redis before the call is valid.
func (r *Recoverer) AwaitReadable(ctx context.Context) (redislog.State, error) {
	g := r.ownGoal(never)
	if r.cfg.Settings != nil {
		g.initialise = ifInRedis
	}
	state, err := r.await(ctx, g)
	if err != nil {
		return state, err
	}
	return state, r.verifyIdentity(ctx, state)
}

// HasArchive reports whether a stream in the given state is known to be archived by any process.
// Reads of other streams need no epoch.
func (r *Recoverer) HasArchive(s redislog.State) bool {
	return s.Ready() || r.log.Epoch().NeedsRecovery(s) || r.cfg.Source != nil && r.cfg.Source.HasArchive(redislog.State{})
}

// Sync is like [Recoverer.AwaitReadable], and also makes the published watermark equal to the
// archive's. The returned state is ready unless the stream exists neither in Redis nor in the archive.
// Sync needs the archive.
func (r *Recoverer) Sync(ctx context.Context) (redislog.State, error) {
	g := r.ownGoal(ifInRedis)
	state, err := r.await(ctx, g)
	if err != nil {
		return state, err
	}
	if !state.Ready() {
		return state, nil
	}
	if err := r.verifyIdentity(ctx, state); err != nil {
		return state, err
	}
	g.watermark, err = r.watermark(ctx)
	if err != nil {
		return state, err
	}
	switch {
	case !Needed(state, g.watermark):
		return state, nil
	case g.watermark.Less(state.Published):
		return state, &WrongArchiveError{Stream: r.stream, Watermark: g.watermark, Published: state.Published}
	}
	return r.await(ctx, g)
}

// ChangeSettings stores new settings and begins a new epoch, so that all processes notice them.
// Writers with other settings then get a [*SettingsError]. ChangeSettings needs the archive.
func (r *Recoverer) ChangeSettings(ctx context.Context, s redislog.Settings) error {
	g := goal{settings: &s, replace: true, initialise: always}
	if _, err := r.await(ctx, g); err != nil {
		return err
	}
	stored, err := r.cfg.Snapshots.Stored(ctx)
	if err != nil {
		return err
	}
	if !g.changes(stored.Settings) {
		return nil
	}
	// await stored nothing, because Redis already had these settings. The archive lacks them, because it is
	// an older copy. End the epoch, so that another recovery stores the settings in the archive.
	if err := r.Verify(ctx); err != nil {
		return err
	}
	if err := r.log.Epoch().End(ctx); err != nil {
		return err
	}
	_, err = r.await(ctx, g)
	return err
}

// StoredSettings returns the stream's settings, or the zero value if no writer has stored any. It
// reads the archive only if the stream is not ready, and changes nothing.
func (r *Recoverer) StoredSettings(ctx context.Context) (redislog.Settings, error) {
	state, err := r.log.Epoch().State(ctx)
	if err != nil {
		return redislog.Settings{}, err
	}
	if state.Ready() || r.cfg.Archive == nil {
		return state.Settings, nil
	}
	stored, err := r.cfg.Snapshots.Stored(ctx)
	return storedSettings(state, archiveState{Stored: stored}), err
}

func (r *Recoverer) await(ctx context.Context, g goal) (redislog.State, error) {
	if r.cfg.Archive == nil {
		return r.awaitPeer(ctx, r.log.Epoch().NeedsRecovery)
	}
	for {
		state, err := r.log.Epoch().State(ctx)
		if err != nil {
			return state, err
		}
		if g.isReached(state) {
			return state, nil
		}
		archived, err := r.checkArchive(ctx, state, g)
		if err != nil {
			return state, explain(err)
		}
		if g.leavesAlone(state, archived) {
			state.Published, state.Trimmed = archived.watermark, archived.watermark
			return state, nil
		}
		err = r.attempt(ctx, g)
		if errors.Is(err, errTryAgain) {
			err = supervise.Wait(ctx, pollInterval)
		}
		if err != nil {
			return state, explain(err)
		}
	}
}

// explain marks an error as the reason for a wait, unless an operator has to correct a mismatch.
func explain(err error) error {
	if IsMismatch(err) || errors.Is(err, evtlog.ErrRecovering) {
		return err
	}
	return waitingFor(err)
}

// awaitPeer wakes the processes that have the archive, and waits until mustWait returns false.
func (r *Recoverer) awaitPeer(ctx context.Context, mustWait func(redislog.State) bool) (redislog.State, error) {
	if r.cfg.Source != nil {
		if _, err := r.cfg.Source.Await(ctx); err != nil {
			return redislog.State{}, err
		}
	}
	const pollsPerRequest = 25
	for polls := range int(peerTimeout / pollInterval) {
		state, err := r.log.Epoch().State(ctx)
		if err != nil {
			return state, err
		}
		if !mustWait(state) {
			return state, nil
		}
		if polls%pollsPerRequest == 0 {
			_ = r.log.RequestArchiving(ctx) // the peers also check by themselves
		}
		if err := supervise.Wait(ctx, pollInterval); err != nil {
			return state, waitingFor(fmt.Errorf("%w: %w", err, errNoPeer))
		}
	}
	return redislog.State{}, waitingFor(errNoPeer)
}
