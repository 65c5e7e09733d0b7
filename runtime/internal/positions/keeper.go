package positions

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
	"github.com/evtlog/evtlog/notice"
)

// replyTimeout limits each request to the archive. The archiver uses the same timeout.
const replyTimeout = 6 * time.Second

// errRetrySync makes sync start over, because Redis or the archive has changed since it was read.
var errRetrySync = errors.New("the group positions changed concurrently")

// Config configures a [Keeper]. All fields but Observer must be set.
type Config struct {
	Stream  evtlog.StreamName
	Archive archive.Archive
	// Log is the stream in Redis, and Dead is its dead-letter stream.
	Log, Dead *redislog.Log
	// ParseDeadLetter returns the group and the original record of a dead letter. ok is false if
	// the argument is not a dead letter.
	ParseDeadLetter func(evtlog.Record) (group string, record redislog.Unfinished, ok bool)
	// Rewind stores the watermark, the ID of the newest archived record, in a Redis that has lost
	// it.
	Rewind func(ctx context.Context, watermark evtid.ID) error
	// InProcess is true if Redis loses its data when this process ends.
	InProcess bool
	// Activity lets the actor sleep while the stream is idle.
	Activity *activity.Tracker
	// Observer receives notice.GroupRestored, PositionsNotStored and Lost.
	Observer notice.Observer
}

// Keeper stores the positions of one stream's consumer groups in the archive, and restores them to
// Redis. Its methods are safe for concurrent use, and do not need a running actor. The package
// comment explains snapshots, versions and epochs.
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

// Restore restores the groups from the archive if Redis may have lost them. It reads the archive
// only if Redis was wiped, restarted or failed over, or if the given group has disappeared. After
// an error, the caller must not use the groups in Redis.
func (k *Keeper) Restore(ctx context.Context, group string) error {
	_, err := k.ensureEpoch(ctx, group)
	return err
}

// ensureEpoch implements Restore, and returns the current epoch.
func (k *Keeper) ensureEpoch(ctx context.Context, group string) (string, error) {
	version, err := k.cfg.Log.Group(group).PositionsVersion(ctx)
	if err != nil {
		return version.Epoch, err
	}
	if version.Epoch != "" {
		return version.Epoch, nil
	}
	got, err := k.sync(ctx, restoreOnly)
	if err != nil {
		return "", fmt.Errorf("Redis may have lost the groups of %s, and they have not been restored from the archive yet: %w", k.cfg.Stream, err)
	}
	return got.epoch, nil
}

// Store writes the groups' current positions to the archive, if they have changed. If Redis has
// lost the positions, Store restores them instead.
func (k *Keeper) Store(ctx context.Context) error {
	_, err := k.store(ctx, storeChanges)
	return err
}

// StoreUnchanged is like [Keeper.Store], but appends a snapshot even if nothing has changed or the
// stream has never had a group.
func (k *Keeper) StoreUnchanged(ctx context.Context) error {
	_, err := k.store(ctx, storeAlways)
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
		epoch, err := k.ensureEpoch(ctx, group)
		if err != nil {
			return err
		}
		if err := change(); err != nil {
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
	// storeAlways stores the positions even if they have not changed.
	storeAlways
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
	select {
	case k.lock <- struct{}{}:
		defer func() { <-k.lock }()
	case <-ctx.Done():
		return syncResult{}, context.Cause(ctx)
	}
	for {
		got, err := k.trySync(ctx, mode)
		if !errors.Is(err, errRetrySync) {
			return got, err
		}
	}
}

func (k *Keeper) trySync(ctx context.Context, mode syncMode) (syncResult, error) {
	known := k.newest.id
	if err := k.readNewest(ctx); err != nil { // read before Redis, so that a lower version in Redis proves a loss
		return syncResult{}, err
	}
	current, err := k.cfg.Log.Positions(ctx, slices.Collect(maps.Keys(k.newest.Groups)))
	if err != nil {
		return syncResult{}, err
	}
	if current.Version.Epoch == "" {
		if err := k.rewindIfShorter(ctx); err != nil {
			return syncResult{}, err
		}
	}
	switch {
	case current.Version.ID.Less(k.newest.id) || len(current.Lost) > 0:
		if err := k.restore(ctx, current); err != nil {
			return syncResult{}, err
		}
		return syncResult{}, errRetrySync
	case current.Version.Epoch == "":
		return k.beginEpoch(ctx, current, mode)
	case mode == restoreOnly:
		return syncResult{epoch: current.Version.Epoch}, nil
	case mode == storeUnlessOthersDo && !known.IsZero() && known != k.newest.id:
		return syncResult{epoch: current.Version.Epoch, mayChange: true}, nil
	}
	stored, err := k.storeIfChanged(ctx, current, mode)
	return syncResult{epoch: current.Version.Epoch, mayChange: stored || current.Lagging}, err
}

// beginEpoch stores a new epoch to record that this Redis server has been compared with the
// archive. It then returns errRetrySync so that the positions are read again, unless there are no
// positions to store or to lose.
func (k *Keeper) beginEpoch(ctx context.Context, current redislog.GroupPositions, mode syncMode) (syncResult, error) {
	version := redislog.PositionsVersion{ID: current.Version.ID, Epoch: rand.Text()}
	swapped, err := k.cfg.Log.SwapVersion(ctx, current.Version, version)
	if err != nil {
		return syncResult{}, err
	}
	noPositions := current.Version.ID.IsZero() && len(current.Groups) == 0
	if swapped && noPositions && mode != storeAlways {
		return syncResult{epoch: version.Epoch}, nil
	}
	return syncResult{}, errRetrySync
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
	return k.loadSnapshot(ctx, id)
}

// loadSnapshot reads the snapshot with the given ID into k.newest.
func (k *Keeper) loadSnapshot(ctx context.Context, id evtid.ID) error {
	if id.IsZero() {
		k.newest = snapshot{}
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	records, err := positionlog.Read(ctx, k.cfg.Archive, k.cfg.Stream.Positions(), id)
	if errors.Is(err, evtlog.ErrGap) {
		return k.handleDroppedSnapshot(ctx, id)
	}
	if err != nil {
		return err
	}
	s, err := decodeSnapshot(records)
	if err != nil {
		return err
	}
	k.newest = s
	return nil
}

// handleDroppedSnapshot handles a snapshot that the archive has dropped. Either a newer snapshot
// has replaced it, and sync must start over, or the stream was deleted and has no groups.
func (k *Keeper) handleDroppedSnapshot(ctx context.Context, id evtid.ID) error {
	newest, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil {
		return err
	}
	if newest != id {
		return errRetrySync
	}
	k.newest = snapshot{id: id}
	return nil
}

// storeIfChanged appends a snapshot if the positions differ from the newest snapshot, or if mode is
// storeAlways.
func (k *Keeper) storeIfChanged(ctx context.Context, current redislog.GroupPositions, mode syncMode) (stored bool, err error) {
	if mode != storeAlways && k.isStored(current) { // unchanged positions imply that there is no new dead letter
		return false, nil
	}
	head, err := k.cfg.Log.Head(ctx)
	if err != nil {
		return false, err
	}
	holdBeforeForeignTrim(current, head, k.newest)
	if err := k.deadLetters.addTo(ctx, current); err != nil {
		return false, err
	}
	if mode != storeAlways && k.isStored(current) {
		return false, nil
	}
	id, err := evtid.Before(time.Now())
	if err != nil {
		return false, err
	}
	prev := k.newest
	first := evtid.Later(id, current.Version.ID.Next())
	next := prev.next(first, current.Groups, current.Deleted)
	records, err := next.encode(first)
	if err != nil {
		return false, err
	}
	next.id = records[len(records)-1].ID
	if err := k.checkArchive(ctx, current.Published); err != nil {
		return false, err
	}
	version := redislog.PositionsVersion{ID: next.id, Epoch: current.Version.Epoch}
	swapped, err := k.cfg.Log.SwapVersion(ctx, current.Version, version)
	if err != nil {
		return false, err
	}
	if !swapped {
		return false, errRetrySync
	}
	if err := k.appendSnapshot(ctx, prev.id, records); err != nil {
		return false, err
	}
	k.newest = next
	if current.Version.ID != prev.id {
		_ = k.cfg.Log.ConfirmSnapshot(ctx, version) // on failure, ChangeWithoutArchive merely reports its change as unconfirmed
	}
	return true, nil
}

// holdBeforeForeignTrim lowers the positions in current.Groups that may have skipped records
// trimmed by another Redis client. The archiver is about to rewind these groups, and they must
// receive the records even if Redis loses its data first. head must have been read after current.
func holdBeforeForeignTrim(current redislog.GroupPositions, head redislog.StreamHead, prev snapshot) {
	head.Checkpoint = current.Checkpoint // a newer checkpoint could hide a trim that these positions have skipped
	if !head.MayHaveForeignTrim() {
		return
	}
	for group, at := range current.Groups {
		certain := slices.MaxFunc([]evtid.ID{current.InCatchUpStream[group], current.Checkpoint.Groups[group], prev.Groups[group].Read}, evtid.ID.Compare)
		if head.RemovedBeforeCheckpoint() && !certain.Less(current.Published) { // the group cannot have missed an archived record
			continue
		}
		if head.Oldest.IsZero() || certain.Less(head.Oldest.Prev()) {
			current.Groups[group] = at.Before(certain.Next())
		}
	}
}

// isStored reports whether the newest snapshot has the same version and positions as Redis. A
// higher version in Redis always requires a new snapshot, because it comes either from
// requestSnapshot or from a different snapshot that may still reach the archive.
func (k *Keeper) isStored(current redislog.GroupPositions) bool {
	return current.Version.ID == k.newest.id && k.newest.matches(current.Groups)
}

// checkArchive returns an error if the archive ends below the watermark published in Redis, which
// means that it is outdated or the wrong archive.
func (k *Keeper) checkArchive(ctx context.Context, published evtid.ID) error {
	watermark, err := k.watermark(ctx, k.cfg.Stream)
	if err != nil {
		return err
	}
	if watermark.Less(published) {
		return fmt.Errorf("the archive ends at %q, but records through %s were archived; connect the correct archive", watermark, published)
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
	if prev.IsZero() || sameMinute(prev, records[0].ID) {
		return nil
	}
	return k.cfg.Archive.Drop(ctx, name, archive.Floor{Deleted: prev})
}

func sameMinute(a, b evtid.ID) bool {
	return a.Time().Truncate(time.Minute).Equal(b.Time().Truncate(time.Minute))
}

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
func ChangeWithoutArchive(ctx context.Context, log *redislog.Log, group string, change func() error) (unconfirmed bool, err error) {
	for {
		before, err := log.Group(group).PositionsVersion(ctx)
		if err != nil {
			return false, err
		}
		if err := change(); err != nil {
			return false, err
		}
		if before.ID.IsZero() { // no snapshot has been stored
			return false, nil
		}
		if before.Epoch == "" { // incrementing an unverified version could hide a loss
			return true, nil
		}
		confirmed, epochEnded, err := requestSnapshot(ctx, log, before.Epoch)
		if !epochEnded {
			return !confirmed, err
		}
	}
}

// requestSnapshot requests a new snapshot, and waits up to confirmationTimeout for another process
// to store it. If epochEnded is true, Redis may have lost the caller's change.
func requestSnapshot(ctx context.Context, log *redislog.Log, epoch string) (confirmed, epochEnded bool, err error) {
	var raised redislog.PositionsVersion
	for swapped := false; !swapped; {
		current, err := log.Group("").PositionsVersion(ctx)
		if err != nil {
			return false, false, err
		}
		if current.Epoch != epoch {
			return false, true, nil
		}
		raised = redislog.PositionsVersion{ID: current.ID.Next(), Epoch: epoch}
		swapped, err = log.SwapVersion(ctx, current, raised)
		if err != nil {
			return false, false, err
		}
	}
	_ = log.RequestArchiving(ctx) // wakes the Keeper of an idle stream; on failure, the wait may time out
	for deadline := time.Now().Add(confirmationTimeout); time.Now().Before(deadline); {
		stored, err := log.ConfirmedSnapshot(ctx, epoch)
		if err != nil {
			return false, false, err
		}
		if raised.ID.Less(stored) {
			return true, false, nil
		}
		if err := supervise.Wait(ctx, confirmationPollInterval); err != nil {
			return false, false, err
		}
	}
	return false, false, nil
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
