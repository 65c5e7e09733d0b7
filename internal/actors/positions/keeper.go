package positions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
	"github.com/evtlog/evtlog/notice"
)

// replyTimeout limits each request to the archive. The archiver uses the same timeout.
const replyTimeout = 6 * time.Second

// errRetrySync means that Redis or the archive has changed since it was read. As after the end of an
// epoch, the caller must start over.
var errRetrySync = fmt.Errorf("%w: the group positions changed concurrently", evtlog.ErrRecovering)

// Config configures a [Keeper]. All fields but Observer must be set.
type Config struct {
	Stream  evtlog.StreamName
	Archive archive.Archive
	// Log is the stream in Redis, and Dead is its dead-letter stream.
	Log, Dead *redislog.Log
	// ParseDeadLetter returns the group and the original record of a dead letter. ok is false if
	// the argument is not a dead letter.
	ParseDeadLetter func(evtlog.Record) (group string, record redislog.Unfinished, ok bool)
	// Recovery returns the stream's Recoverer, which in turn calls the Keeper to restore the groups.
	Recovery func() *recovery.Recoverer
	// InProcess is true if Redis loses its data when this process ends.
	InProcess bool
	// Activity lets the actor sleep while the stream is idle.
	Activity *activity.Tracker
	// Observer receives notice.GroupRestored, PositionsNotStored and Lost.
	Observer notice.Observer
}

// Keeper stores the positions of one stream's consumer groups in the archive, and restores them to
// Redis. Its methods are safe for concurrent use, and do not need a running actor. The package
// comment explains snapshots and versions.
type Keeper struct {
	cfg         Config
	component   atomic.Pointer[supervise.Component]
	notified    atomic.Bool // a notification is in the mailbox
	lastRestore atomic.Pointer[restoreInfo]

	// lock protects the fields below. It is a channel so that waiting for it can be cancelled.
	lock chan struct{}
	// newest is the last snapshot that was read or stored.
	newest      snapshot
	deadLetters unarchivedDeadLetters
}

// New returns the Keeper of cfg.Stream. It performs no I/O.
func New(cfg Config) *Keeper {
	return &Keeper{cfg: cfg, lock: make(chan struct{}, 1), deadLetters: unarchivedDeadLetters{log: cfg.Dead, parse: cfg.ParseDeadLetter}}
}

// AwaitGroup returns once the stream is ready, and the group has been restored if another Redis
// client had destroyed it. It normally does not read the archive. After an error, the caller must not
// use the groups in Redis.
func (k *Keeper) AwaitGroup(ctx context.Context, group string) error {
	_, err := k.awaitGroup(ctx, group)
	return err
}

// awaitGroup implements AwaitGroup, and returns the current epoch.
func (k *Keeper) awaitGroup(ctx context.Context, group string) (epoch string, err error) {
	state, err := k.cfg.Recovery().Await(ctx)
	if err != nil {
		return "", err
	}
	lost, err := k.cfg.Log.Group(group).Lost(ctx)
	if !lost {
		return state.Epoch, err
	}
	got, err := k.sync(ctx, restoreOnly)
	if err != nil {
		return "", fmt.Errorf("Redis has lost group %s of %s, and it has not been restored from the archive yet: %w", group, k.cfg.Stream, err)
	}
	return got.epoch, nil
}

// Store writes the groups' current positions to the archive, if they have changed. If Redis has
// lost the positions, Store restores them instead.
func (k *Keeper) Store(ctx context.Context) error {
	_, err := k.store(ctx, storeChanges)
	return err
}

func (k *Keeper) store(ctx context.Context, mode syncMode) (syncResult, error) {
	got, err := k.sync(ctx, mode)
	if err != nil {
		return got, fmt.Errorf("cannot archive the group positions of %s: %w", k.cfg.Stream, err)
	}
	return got, nil
}

// Change calls change, which must modify the group in Redis, and then stores the result in the
// archive. If Redis may have lost the modification in between, change is called again.
func (k *Keeper) Change(ctx context.Context, group string, change func() error) error {
	for {
		epoch, err := k.awaitGroup(ctx, group)
		if err != nil {
			return err
		}
		err = change()
		if errors.Is(err, evtlog.ErrRecovering) {
			continue
		}
		if err != nil {
			return err
		}
		got, err := k.store(ctx, storeChanges)
		if err != nil {
			return fmt.Errorf("group %s was changed in Redis only, and the change will be undone if Redis loses its data before the archive recovers: %w", group, err)
		}
		if got.epoch == epoch {
			return nil
		}
	}
}

// syncMode determines when sync stores a snapshot. In every mode, sync restores lost groups.
type syncMode uint8

const (
	// restoreOnly never stores a snapshot.
	restoreOnly syncMode = iota
	// storeUnlessOthersDo stores changed positions, unless another process has stored a snapshot
	// since the last call.
	storeUnlessOthersDo
	// storeChanges stores the positions if they have changed.
	storeChanges
)

// syncResult is the result of sync.
type syncResult struct {
	epoch string
	// mayChange is true if positions may change without activity in the stream, so the actor must
	// stay awake.
	mayChange bool
}

// sync compares the positions in Redis and in the archive, and updates whichever is out of date.
func (k *Keeper) sync(ctx context.Context, mode syncMode) (syncResult, error) {
	for {
		state, err := k.cfg.Recovery().AwaitReadable(ctx)
		if err != nil {
			return syncResult{}, err
		}
		if !state.Ready() { // the stream has never had a group
			return syncResult{}, nil
		}
		mayChange, err := k.trySync(ctx, state, mode)
		if !errors.Is(err, evtlog.ErrRecovering) {
			return syncResult{epoch: state.Epoch, mayChange: mayChange}, err
		}
	}
}

func (k *Keeper) trySync(ctx context.Context, in redislog.State, mode syncMode) (mayChange bool, err error) {
	unlock, err := k.acquire(ctx)
	if err != nil {
		return false, err
	}
	defer unlock()
	known := k.newest.id
	current, err := k.readBoth(ctx, in)
	switch {
	case err != nil:
		return false, err
	case k.newest.isAheadOf(current):
		return false, k.requestRestore(ctx)
	case mode == restoreOnly:
		return false, nil
	case mode == storeUnlessOthersDo && !known.IsZero() && known != k.newest.id:
		return true, nil
	}
	stored, err := k.storeIfChanged(ctx, in, current)
	return stored || current.Lagging, err
}

// requestRestore ends the epoch, so that recovery restores the groups, and returns errRetrySync.
func (k *Keeper) requestRestore(ctx context.Context) error {
	if err := k.cfg.Log.Epoch().End(ctx); err != nil {
		return err
	}
	return errRetrySync
}

// acquire takes k.lock.
func (k *Keeper) acquire(ctx context.Context) (unlock func(), err error) {
	select {
	case k.lock <- struct{}{}:
		return func() { <-k.lock }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// readBoth updates k.newest, and returns the positions in Redis. It reads the archive first, so that
// a lower version in Redis proves a loss.
func (k *Keeper) readBoth(ctx context.Context, in redislog.State) (redislog.GroupPositions, error) {
	if err := k.readNewest(ctx); err != nil {
		return redislog.GroupPositions{}, err
	}
	return k.cfg.Log.Positions().Read(ctx, in, slices.Collect(maps.Keys(k.newest.Groups)))
}

// readNewest updates k.newest if the archive's newest snapshot has changed.
func (k *Keeper) readNewest(ctx context.Context) error {
	id, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil {
		return err
	}
	if id == k.newest.id {
		return nil
	}
	s, err := k.readSnapshot(ctx, id)
	if err != nil {
		return err
	}
	k.newest = s
	return nil
}

// readSnapshot reads the snapshot with the given ID, or a newer one that has replaced it. If the
// stream was deleted, the result contains only the ID.
func (k *Keeper) readSnapshot(ctx context.Context, id evtid.ID) (snapshot, error) {
	if id.IsZero() {
		return snapshot{}, nil
	}
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	records, err := positionlog.Read(limited, k.cfg.Archive, k.cfg.Stream.Positions(), id)
	if err == nil {
		return decodeSnapshot(records)
	}
	if !errors.Is(err, evtlog.ErrGap) {
		return snapshot{}, err
	}
	newest, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil {
		return snapshot{}, err
	}
	if newest != id {
		return k.readSnapshot(ctx, newest)
	}
	return snapshot{id: id, dropped: true}, nil
}

// storeIfChanged appends a snapshot if the positions differ from the newest snapshot.
func (k *Keeper) storeIfChanged(ctx context.Context, in redislog.State, current redislog.GroupPositions) (stored bool, err error) {
	if k.isStored(current) { // unchanged positions imply that there is no new dead letter
		return false, nil
	}
	if err := k.deadLetters.addTo(ctx, in.Epoch, current); err != nil {
		return false, err
	}
	if k.isStored(current) {
		return false, nil
	}
	err = k.storeCurrent(ctx, in, current, k.newest.Expiry)
	return err == nil, err
}

// storeCurrent appends a snapshot of the positions in Redis, which must include the unarchived dead letters.
func (k *Keeper) storeCurrent(ctx context.Context, in redislog.State, current redislog.GroupPositions, expiry lifecycle.StoredExpiry) error {
	if err := k.checkArchive(ctx, current.Published); err != nil {
		return err
	}
	requested := current.Version != k.newest.id
	if err := k.storeSnapshot(ctx, in, current, cmp.Or(k.newest.Settings, in.Settings), k.newest.Backlogs, expiry); err != nil {
		return err
	}
	if requested {
		_ = k.cfg.Log.Positions().ConfirmSnapshot(ctx, in.Epoch, k.newest.id) // on failure, ChangeWithoutArchive merely reports its change as unconfirmed
	}
	return nil
}

// storeSnapshot writes a new version to Redis, and then the snapshot to the archive.
func (k *Keeper) storeSnapshot(ctx context.Context, in redislog.State, current redislog.GroupPositions, settings redislog.Settings, backlogs []recovery.Backlog, expiry lifecycle.StoredExpiry) error {
	now, err := evtid.Before(k.cfg.Log.Clock().Now())
	if err != nil {
		return err
	}
	first := evtid.Later(now, current.Version.Next())
	next := k.newest.next(first, current.Groups, current.Deleted)
	next.Settings, next.Expiry = settings, expiry
	next.Backlogs = backlogs
	next.Entities = current.Entities
	records, err := next.encode(first)
	if err != nil {
		return err
	}
	next.id = records[len(records)-1].ID
	swapped, err := k.cfg.Log.Positions().SwapVersion(ctx, in, current.Version, next.id)
	if err != nil {
		return err
	}
	if !swapped {
		return errRetrySync
	}
	if err := k.appendSnapshot(ctx, k.newest.id, records); err != nil {
		return err
	}
	k.newest = next
	return nil
}

// isStored reports whether the newest snapshot has the same version, entity mark and positions as Redis. A
// higher version in Redis always requires a new snapshot, because it comes either from
// requestSnapshot or from a different snapshot that may still reach the archive.
func (k *Keeper) isStored(current redislog.GroupPositions) bool {
	return current.Version == k.newest.id && current.Entities == k.newest.Entities && k.newest.matches(current.Groups)
}

// checkArchive returns an error if the archive ends below the watermark published in Redis, which
// means that it is outdated or the wrong archive.
func (k *Keeper) checkArchive(ctx context.Context, published evtid.ID) error {
	watermark, err := k.watermark(ctx, k.cfg.Stream)
	if err != nil {
		return err
	}
	if watermark.Less(published) {
		return &recovery.WrongArchiveError{Stream: k.cfg.Stream, Watermark: watermark, Published: published}
	}
	return nil
}

func (k *Keeper) watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	return k.cfg.Archive.Watermark(ctx, stream)
}

// appendSnapshot appends the records of a snapshot to the archive. For the first snapshot of each
// minute, it also drops the older snapshots.
func (k *Keeper) appendSnapshot(ctx context.Context, prev evtid.ID, records []evtlog.Record) error {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	name := k.cfg.Stream.Positions()
	_, err := k.cfg.Archive.Append(ctx, name, prev, records)
	if errors.Is(err, archive.ErrConflict) {
		return errRetrySync
	}
	if err != nil {
		return err
	}
	// Compare with the clock, because IDs that a wrong clock has moved into the future stay in one minute.
	if prev.IsZero() || sameMinute(prev.Time(), k.cfg.Log.Clock().Now()) {
		return nil
	}
	return k.cfg.Archive.Drop(ctx, name, archive.Floor{Deleted: prev})
}

func sameMinute(a, b time.Time) bool { return a.Truncate(time.Minute).Equal(b.Truncate(time.Minute)) }

// A process without the archive cannot store a snapshot, so it requests one by incrementing the
// version in Redis. The next cycle of any Keeper then stores a snapshot and confirms it in Redis.

const (
	// confirmationTimeout is how long to wait for another process to confirm a requested snapshot.
	confirmationTimeout      = 3 * time.Second
	confirmationPollInterval = 10 * time.Millisecond
)

// ChangeWithoutArchive is like [Keeper.Change] for a process without the archive. unconfirmed is
// true if the stream's positions are archived but no process confirmed in time that it stored the
// change. The change would then be undone if Redis lost its data.
func ChangeWithoutArchive(ctx context.Context, log *redislog.Log, r *recovery.Recoverer, change func() error) (unconfirmed bool, err error) {
	for {
		state, err := r.Await(ctx)
		if err != nil {
			return false, err
		}
		err = change()
		if errors.Is(err, evtlog.ErrRecovering) {
			continue
		}
		if err != nil {
			return false, err
		}
		if !state.Ready() { // the stream has no archive
			return false, nil
		}
		confirmed, err := requestSnapshot(ctx, log, state)
		if !errors.Is(err, evtlog.ErrRecovering) {
			return !confirmed, err
		}
	}
}

// requestSnapshot requests a new snapshot, and waits up to confirmationTimeout for another process
// to store it. After [evtlog.ErrRecovering], Redis may have lost the caller's change.
func requestSnapshot(ctx context.Context, log *redislog.Log, in redislog.State) (confirmed bool, err error) {
	var raised evtid.ID
	for swapped := false; !swapped; {
		current, err := log.Positions().Version(ctx)
		if err != nil {
			return false, err
		}
		raised = current.Next()
		swapped, err = log.Positions().SwapVersion(ctx, in, current, raised)
		if err != nil {
			return false, err
		}
	}
	_ = log.RequestArchiving(ctx) // wakes the Keeper of an idle stream; on failure, the wait may time out
	for deadline := time.Now().Add(confirmationTimeout); time.Now().Before(deadline); {
		stored, err := log.Positions().ConfirmedSnapshot(ctx, in.Epoch)
		if err != nil {
			return false, err
		}
		if raised.Less(stored) {
			return true, nil
		}
		if err := supervise.Wait(ctx, confirmationPollInterval); err != nil {
			return false, err
		}
	}
	return false, nil
}

// A poison record can crash the process, and with it the in-process Redis, before any cycle has
// stored the record's delivery count. Without [Keeper.StoreAttempts], the count would never rise,
// and the record would never become a dead letter.

// storeAttemptsWindow is how long [Keeper.StoreAttempts] stays active after a restore. A poison
// record is redelivered within this time, because the restored position is shortly before that
// record.
const storeAttemptsWindow = 5 * time.Second

// restoreInfo describes a Keeper's most recent restore.
type restoreInfo struct {
	at time.Time
	// watermark was the newest archived ID at the restore. Newer records cannot have caused the
	// crash.
	watermark evtid.ID
}

// StoreAttempts stores the positions, including delivery counts, if the groups were just restored
// and the records about to be handled may have caused the crash. Call it after Redis has counted a
// delivery and before the handlers run. first is the oldest delivered ID.
func (k *Keeper) StoreAttempts(ctx context.Context, first evtid.ID) {
	r := k.lastRestore.Load()
	if r == nil || r.watermark.Less(first) || time.Since(r.at) > storeAttemptsWindow {
		return
	}
	if err := k.Store(ctx); err != nil { // the actor reports archive errors; do not delay further handlers
		k.lastRestore.CompareAndSwap(r, nil)
	}
}
