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

// replyTimeout limits the time for a reply of the archive, as that of the archiver does.
const replyTimeout = 6 * time.Second

// errAgain is returned if another process has stored or restored meanwhile, or Redis has lost writes.
var errAgain = errors.New("the positions have changed meanwhile")

// Config configures a [Keeper]. All fields but Observer must be set.
type Config struct {
	Stream  evtlog.StreamName
	Archive archive.Archive
	// Log is the live stream, Dead that of its dead letters.
	Log, Dead *redislog.Log
	// ParseDeadLetter returns the group and the record of a dead letter. ok is false for other records.
	ParseDeadLetter func(evtlog.Record) (group string, record redislog.Unfinished, ok bool)
	// Rewind publishes the archive's watermark w in a Redis that has lost it.
	Rewind func(ctx context.Context, w evtid.ID) error
	// InProcess is true if Redis loses its data when this process ends.
	InProcess bool
	// Activity lets the actor sleep while the stream is idle.
	Activity *activity.Tracker
	// Observer receives notice.GroupRestored, PositionsNotStored and Lost.
	Observer notice.Observer
}

// Keeper stores and restores the positions of one stream. Its methods are safe for concurrent use,
// and need no running actor.
type Keeper struct {
	cfg       Config
	component atomic.Pointer[supervise.Component]
	notified  atomic.Bool // a notification is in the mailbox
	restored  atomic.Pointer[lastRestore]

	// lock has an element while the fields below are in use.
	lock chan struct{}
	// newest is the last snapshot that was read or stored.
	newest  snapshot
	letters unarchivedLetters
}

// New returns the keeper of cfg.Stream. It sends no command.
func New(cfg Config) *Keeper {
	return &Keeper{cfg: cfg, lock: make(chan struct{}, 1), letters: unarchivedLetters{log: cfg.Dead, parse: cfg.ParseDeadLetter}}
}

// Restore puts the groups back if Redis may have lost them. It needs the archive only after a wipe, a
// restart or a failover of Redis, or if the given group has disappeared. After an error the groups in
// Redis must not be used.
func (k *Keeper) Restore(ctx context.Context, group string) error {
	_, err := k.epoch(ctx, group)
	return err
}

// epoch is Restore, and returns the epoch of the stamp.
func (k *Keeper) epoch(ctx context.Context, group string) (string, error) {
	stamp, err := k.cfg.Log.Group(group).PositionsVersion(ctx)
	if err != nil || stamp.Epoch != "" {
		return stamp.Epoch, err
	}
	got, err := k.sync(ctx, restoreOnly)
	if err != nil {
		return "", fmt.Errorf("positions: redis may have lost the groups of %s, and they are not restored from the archive yet: %w", k.cfg.Stream, err)
	}
	return got.epoch, nil
}

// Store returns once the archive has the positions that Redis has now. If Redis has lost them, Store
// restores them instead.
func (k *Keeper) Store(ctx context.Context) error {
	_, err := k.store(ctx, always)
	return err
}

// StoreUnchanged is Store, and appends a snapshot even if the stream has never had a group.
func (k *Keeper) StoreUnchanged(ctx context.Context) error {
	_, err := k.store(ctx, alsoUnchanged)
	return err
}

func (k *Keeper) store(ctx context.Context, when mode) (result, error) {
	got, err := k.sync(ctx, when)
	if err != nil {
		return got, fmt.Errorf("positions: the positions of the groups of %s are not stored in the archive yet: %w", k.cfg.Stream, err)
	}
	return got, nil
}

// Change calls change, which alters a group in Redis, and returns once the archive has the result.
// It calls change again if Redis may have lost that call.
func (k *Keeper) Change(ctx context.Context, group string, change func() error) error {
	for {
		epoch, err := k.epoch(ctx, group)
		if err != nil {
			return err
		}
		if err := change(); err != nil {
			return err
		}
		got, err := k.store(ctx, always)
		if err != nil {
			return fmt.Errorf("the group %s has changed in redis only, so a loss of redis would undo that until the archive is back: %w", group, err)
		}
		if got.epoch == epoch {
			return nil
		}
	}
}

// mode says in which case sync stores changed positions.
type mode uint8

const (
	restoreOnly mode = iota
	// unlessOthersDo leaves it to a process that has stored since the last call.
	unlessOthersDo
	always
	// alsoUnchanged stores positions that have not changed, too.
	alsoUnchanged
)

// result describes a call of sync.
type result struct {
	epoch string
	// busy is true if positions may change although the live stream does not.
	busy bool
}

// sync compares Redis with the archive, and brings the one that is behind up to date.
func (k *Keeper) sync(ctx context.Context, when mode) (result, error) {
	select {
	case k.lock <- struct{}{}:
		defer func() { <-k.lock }()
	case <-ctx.Done():
		return result{}, context.Cause(ctx)
	}
	for {
		got, err := k.trySync(ctx, when)
		if !errors.Is(err, errAgain) {
			return got, err
		}
	}
}

func (k *Keeper) trySync(ctx context.Context, when mode) (result, error) {
	known := k.newest.id
	if err := k.readNewest(ctx); err != nil { // first, because the stamp is never behind it without a loss
		return result{}, err
	}
	now, err := k.cfg.Log.Positions(ctx, slices.Collect(maps.Keys(k.newest.Groups)))
	if err != nil {
		return result{}, err
	}
	if now.Version.Epoch == "" {
		if err := k.rewindIfShorter(ctx); err != nil {
			return result{}, err
		}
	}
	switch {
	case now.Version.ID.Less(k.newest.id) || len(now.Lost) > 0:
		return result{}, again(k.restore(ctx, now))
	case now.Version.Epoch == "":
		return k.beginEpoch(ctx, now, when)
	case when == restoreOnly:
		return result{epoch: now.Version.Epoch}, nil
	case when == unlessOthersDo && !known.IsZero() && known != k.newest.id:
		return result{epoch: now.Version.Epoch, busy: true}, nil
	}
	stored, err := k.storeIfChanged(ctx, now, when)
	return result{epoch: now.Version.Epoch, busy: stored || now.Lagging}, err
}

// beginEpoch notes in the stamp that this server was compared with the archive. The positions are then
// read again, unless neither has ever had any: then nothing can be lost, and nothing is to be stored.
func (k *Keeper) beginEpoch(ctx context.Context, now redislog.GroupPositions, when mode) (result, error) {
	stamp := redislog.PositionsVersion{ID: now.Version.ID, Epoch: rand.Text()}
	swapped, err := k.cfg.Log.SwapVersion(ctx, now.Version, stamp)
	noPositions := now.Version.ID.IsZero() && len(now.Groups) == 0
	if err == nil && swapped && noPositions && when != alsoUnchanged {
		return result{epoch: stamp.Epoch}, nil
	}
	return result{}, again(err)
}

// again returns errAgain after a step that has succeeded.
func again(err error) error {
	if err == nil {
		return errAgain
	}
	return err
}

// readNewest renews k.newest, if the archive has another snapshot.
func (k *Keeper) readNewest(ctx context.Context) error {
	id, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil || id == k.newest.id {
		return err
	}
	return k.read(ctx, id)
}

// read sets k.newest to the snapshot id.
func (k *Keeper) read(ctx context.Context, id evtid.ID) error {
	if id.IsZero() {
		k.newest = snapshot{}
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	records, err := positionlog.Read(ctx, k.cfg.Archive, k.cfg.Stream.Positions(), id)
	if errors.Is(err, evtlog.ErrGap) {
		return k.readDropped(ctx, id)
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

// readDropped finishes a read of the snapshot id, which was dropped. Either a newer one exists by now, or
// the stream was deleted.
func (k *Keeper) readDropped(ctx context.Context, id evtid.ID) error {
	newest, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil || newest != id {
		return again(err)
	}
	k.newest = snapshot{id: id}
	return nil
}

// storeIfChanged appends a snapshot, unless the newest one has the same positions.
func (k *Keeper) storeIfChanged(ctx context.Context, now redislog.GroupPositions, when mode) (stored bool, err error) {
	if when != alsoUnchanged && k.isStored(now) { // then the groups have no new letter either
		return false, nil
	}
	head, err := k.cfg.Log.Head(ctx)
	if err != nil {
		return false, err
	}
	holdBeforeForeignTrim(now, head, k.newest)
	if err := k.letters.addTo(ctx, now); err != nil {
		return false, err
	}
	if when != alsoUnchanged && k.isStored(now) {
		return false, nil
	}
	id, err := evtid.Before(time.Now())
	if err != nil {
		return false, err
	}
	prev := k.newest
	first := evtid.Later(id, now.Version.ID.Next())
	next := prev.next(first, now.Groups, now.Deleted)
	records, err := next.encode(first)
	if err != nil {
		return false, err
	}
	next.id = records[len(records)-1].ID
	if err := k.checkArchive(ctx, now.Published); err != nil {
		return false, err
	}
	stamp := redislog.PositionsVersion{ID: next.id, Epoch: now.Version.Epoch}
	swapped, err := k.cfg.Log.SwapVersion(ctx, now.Version, stamp)
	if err != nil || !swapped {
		return false, again(err)
	}
	if err := k.append(ctx, prev.id, records); err != nil {
		return false, err
	}
	k.newest = next
	if now.Version.ID != prev.id {
		_ = k.cfg.Log.ConfirmSnapshot(ctx, stamp) // without it, ChangeWithoutArchive only warns
	}
	return true, nil
}

// holdBeforeForeignTrim lowers the positions in now.Groups that may have passed a trim by another
// program. The archiver is about to send these groups back, and a loss of Redis must not prevent that.
// head was read after now.
func holdBeforeForeignTrim(now redislog.GroupPositions, head redislog.StreamHead, prev snapshot) {
	head.Checkpoint = now.Checkpoint // a newer one may have ended the trim that now has passed
	if !head.MayHaveForeignTrim() {
		return
	}
	for group, at := range now.Groups {
		certain := slices.MaxFunc([]evtid.ID{now.InCatchUpStream[group], now.Checkpoint.Groups[group], prev.Groups[group].Read}, evtid.ID.Compare)
		if head.RemovedBeforeCheckpoint() && !certain.Less(now.Published) { // it can have missed no archived record
			continue
		}
		if head.Oldest.IsZero() || certain.Less(head.Oldest.Prev()) {
			now.Groups[group] = at.Before(certain.Next())
		}
	}
}

// isStored reports whether the newest snapshot has these positions. A higher stamp is a request, or a
// snapshot with other positions that may still reach the archive.
func (k *Keeper) isStored(now redislog.GroupPositions) bool {
	return now.Version.ID == k.newest.id && k.newest.has(now.Groups)
}

// checkArchive rejects an archive that is not the one in which the stream's records are.
func (k *Keeper) checkArchive(ctx context.Context, published evtid.ID) error {
	w, err := k.watermark(ctx, k.cfg.Stream)
	if err == nil && w.Less(published) {
		return fmt.Errorf("the archive ends at %q, but records through %s were archived; connect the right archive", w, published)
	}
	return err
}

func (k *Keeper) watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	return k.cfg.Archive.Watermark(ctx, stream)
}

// append appends a snapshot. The first one of a minute drops the older ones.
func (k *Keeper) append(ctx context.Context, prev evtid.ID, records []evtlog.Record) error {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	name := k.cfg.Stream.Positions()
	_, err := k.cfg.Archive.Append(ctx, name, prev, records)
	if errors.Is(err, archive.ErrConflict) {
		return errAgain
	}
	if err != nil || prev.IsZero() || sameMinute(prev, records[0].ID) {
		return err
	}
	return k.cfg.Archive.Drop(ctx, name, archive.Floor{Deleted: prev})
}

func sameMinute(a, b evtid.ID) bool {
	return a.Time().Truncate(time.Minute).Equal(b.Time().Truncate(time.Minute))
}

// A process without the archive cannot store a change. It raises the stamp instead, so the next pass of
// any keeper stores a snapshot, and confirms that in Redis.

const (
	// confirmationTimeout is the time in which a process that archives the stream confirms a change.
	confirmationTimeout = 3 * time.Second
	confirmationPoll    = 10 * time.Millisecond
)

// ChangeWithoutArchive is [Keeper.Change] for a process without the archive. unconfirmed is true if an
// archive has positions of the stream, and no process has confirmed in time that it has the change, too.
func ChangeWithoutArchive(ctx context.Context, log *redislog.Log, group string, change func() error) (unconfirmed bool, err error) {
	for {
		before, err := log.Group(group).PositionsVersion(ctx)
		if err != nil {
			return false, err
		}
		if err := change(); err != nil || before.ID.IsZero() {
			return false, err
		}
		if before.Epoch == "" { // a raised stamp could hide a loss
			return true, nil
		}
		confirmed, lost, err := requestSnapshot(ctx, log, before.Epoch)
		if !lost {
			return !confirmed, err
		}
	}
}

// requestSnapshot waits until the archive has a snapshot that is newer than the call. lost is true if
// the epoch has ended.
func requestSnapshot(ctx context.Context, log *redislog.Log, epoch string) (confirmed, lost bool, err error) {
	var raised redislog.PositionsVersion
	for swapped := false; !swapped; {
		now, err := log.Group("").PositionsVersion(ctx)
		if err != nil || now.Epoch != epoch {
			return false, err == nil, err
		}
		raised = redislog.PositionsVersion{ID: now.ID.Next(), Epoch: epoch}
		swapped, err = log.SwapVersion(ctx, now, raised)
		if err != nil {
			return false, false, err
		}
	}
	_ = log.RequestArchiving(ctx) // it wakes the keeper of an idle stream; otherwise the wait ends unconfirmed
	for deadline := time.Now().Add(confirmationTimeout); time.Now().Before(deadline); {
		stored, err := log.ConfirmedSnapshot(ctx, epoch)
		if err != nil || raised.ID.Less(stored) {
			return err == nil, false, err
		}
		if err := supervise.Wait(ctx, confirmationPoll); err != nil {
			return false, false, err
		}
	}
	return false, false, nil
}

// A record can end both the process and its Redis, before any pass has stored its attempt. Without
// [Keeper.StoreAttempts] it would never become a dead letter.

// countAttemptsFor is the time after a restore in which [Keeper.StoreAttempts] stores. A deadly record
// comes again within it, because the passes have stored the progress up to that record.
const countAttemptsFor = 5 * time.Second

// lastRestore is the last restore by a keeper.
type lastRestore struct {
	at time.Time
	// watermark is the archive's at that time. Newer records have not caused the loss.
	watermark evtid.ID
}

// StoreAttempts is called before handlers get records whose delivery Redis has counted. first is the
// oldest of them. Soon after a restore, it stores the positions if that record may have caused the loss.
func (k *Keeper) StoreAttempts(ctx context.Context, first evtid.ID) {
	r := k.restored.Load()
	if r == nil || r.watermark.Less(first) || time.Since(r.at) > countAttemptsFor {
		return
	}
	if err := k.Store(ctx); err != nil { // the actor reports it, and the next handlers need not wait for the archive
		k.restored.CompareAndSwap(r, nil)
	}
}
