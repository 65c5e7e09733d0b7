package recovery

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// errTryAgain ends an attempt if another process is recovering the stream, or if Redis has changed
// again.
var errTryAgain = errors.New("the stream changed during its recovery")

// attempt runs the procedure once, unless another caller has reached the goal in the meantime.
func (r *Recoverer) attempt(ctx context.Context, g goal) error {
	select {
	case r.lock <- struct{}{}:
		defer func() { <-r.lock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if r.cfg.Dead != nil {
		// The stream must not wait for a fault that affects only its dead letters. Their own actors
		// and readers report such a fault.
		_, _ = r.cfg.Dead().AwaitReadable(ctx)
	}
	if r.cfg.ExcludeWriter != nil {
		resume, err := r.cfg.ExcludeWriter(ctx, r.stream)
		if err != nil {
			return err
		}
		defer resume()
	}
	release, err := holdLease(ctx, r.lease)
	if err != nil {
		return err
	}
	defer release()
	p := procedure{Recoverer: r, goal: g}
	err = p.run(ctx)
	if errors.Is(err, evtlog.ErrRecovering) {
		return errTryAgain
	}
	return err
}

// procedure is the state of one attempt.
type procedure struct {
	*Recoverer
	goal goal
	// found is the phase in which the attempt found the stream.
	found redislog.Phase
	// state contains the epoch and the published watermark on which each write is conditional.
	state      redislog.State
	archived   archiveState
	tombstones *tombstone.Log
	// settings are those that the stream has after the recovery.
	settings redislog.Settings
	// firstWithKey is the oldest unpublished record with an idempotency key that both Redis and the archive
	// contain, or zero. Its write may have reached the archive only now, at the end of an outage.
	firstWithKey evtid.ID
}

func (p *procedure) run(ctx context.Context) (err error) {
	p.state, err = p.log.Epoch().State(ctx)
	if err != nil {
		return err
	}
	p.found = p.state.Phase
	if p.goal.isReached(p.state) {
		return nil
	}
	if !p.state.Exists { // the previous holder of the lease may have deleted the stream
		archived, err := p.readArchive(ctx)
		if err != nil {
			return err
		}
		if p.goal.leavesAlone(p.state, archived) {
			return nil
		}
	}
	if err := p.begin(ctx); err != nil {
		return err
	}
	matches, err := p.compare(ctx)
	if err != nil {
		return err
	}
	for _, step := range Plan(p.state.Phase, matches) {
		if err := p.perform(ctx, step); err != nil {
			return err
		}
	}
	return nil
}

// begin begins a new epoch unless the current one is still valid, and then reads and checks the archive.
// Recoverer.await has already checked the archive once before any write, so that a process with the
// wrong archive changes nothing in Redis.
func (p *procedure) begin(ctx context.Context) (err error) {
	found := p.state
	if !found.Ready() || p.goal.changes(found.Settings) {
		p.state, err = p.log.Epoch().Begin(ctx, found, FirstPhase(found.Phase))
		if err != nil {
			return err
		}
	}
	p.archived, err = p.checkArchive(ctx, p.state, p.goal)
	if err != nil {
		return err
	}
	p.settings = p.goal.nextSettings(storedSettings(found, p.archived))
	if !found.Ready() {
		p.reportStart(found.Phase)
	}
	return p.openTombstones(ctx)
}

func (p *procedure) perform(ctx context.Context, step Step) error {
	switch step {
	case Diverge:
		return p.diverge(ctx)
	case Undo:
		undone, err := p.log.Epoch().Undo(ctx, p.state, p.archived.watermark)
		p.reportUndone(undone)
		return err
	case RestoreKeys:
		return p.restoreKeys(ctx, p.unpublished())
	case RestoreGroups:
		return p.cfg.Snapshots.RestoreGroups(ctx, p.state, p.archived.watermark)
	default:
		return p.finish(ctx)
	}
}

// unpublished returns the range between the published watermark and the archive's.
func (p *procedure) unpublished() redislog.Span {
	return redislog.Span{After: p.state.Published, To: p.archived.watermark}
}

// compare reports whether Redis and the archive contain the same unpublished records. It reads
// nothing if Redis is already known to have diverged.
func (p *procedure) compare(ctx context.Context) (matches bool, err error) {
	if p.state.Phase == redislog.Diverged || p.hasMissedErasure() {
		return false, nil
	}
	if p.archived.isBlank() && p.state.Trimmed.Less(p.archived.watermark) { // an old copy of Redis has revived a deleted stream
		return false, nil
	}
	nextArchived, stop := iter.Pull2(p.archivedRecords(ctx, p.unpublished()))
	defer stop()
	for page, err := range p.redisPages(ctx, p.unpublished()) {
		if err != nil {
			return false, err
		}
		for _, inRedis := range page {
			archived, err, _ := nextArchived()
			if err != nil {
				return false, err
			}
			if archived.ID != inRedis.ID || !slices.Equal(archived.Fields, inRedis.Fields) {
				return false, nil
			}
			if p.firstWithKey.IsZero() && hasIdempotencyKey(archived) {
				p.firstWithKey = archived.ID
			}
		}
	}
	_, err, more := nextArchived()
	return !more, err
}

func (p *procedure) diverge(ctx context.Context) error {
	found := p.state
	// A rollback normally forgets which entries other Redis clients have removed, because those removals
	// may be old. If the stream's Redis key did not exist when this process opened the stream, and the
	// archive has nothing to restore, the removals are recent and must still be reported as losses.
	isNew := p.archived.isBlank() && p.wasAbsent.Load()
	next, skipped, err := p.log.Epoch().Diverge(ctx, found, p.archived.watermark, isNew)
	if err != nil {
		return err
	}
	p.state = next
	p.rollbacks.add(p.found, p.log.Restarts(), time.Now())
	p.reportStart(found.Phase)
	p.reportSkipped(skipped)
	suspect := p.unpublished()
	// If the stream's Redis key was deleted and created again, Redis has accepted IDs below the published
	// watermark too, so every record up to the archive's watermark may be unarchived.
	if found.Phase == redislog.Diverged {
		suspect.After = evtid.ID{}
	}
	return p.reportUnarchived(ctx, suspect)
}

func (p *procedure) finish(ctx context.Context) error {
	if err := p.applyTombstones(ctx); err != nil {
		return err
	}
	if p.archived.Settings.Window < p.settings.Window { // Redis has only the keys of the shorter window
		if err := p.restoreKeys(ctx, redislog.Span{To: p.state.Published}); err != nil {
			return err
		}
	}
	if err := p.giveCommitNotice(ctx); err != nil {
		return err
	}
	if p.settings != p.archived.Settings {
		if err := p.cfg.Snapshots.StoreSettings(ctx, p.state, p.archived.Settings, p.settings); err != nil {
			return &RequestError{"store the stream's settings in the archive", err}
		}
		p.verified.Store(new(p.settings.Archive))
	}
	if err := p.storeBacklog(ctx, p.state, p.settings.Window, p.firstWithKey); err != nil {
		return err
	}
	if err := p.log.Epoch().FinishRecovery(ctx, p.state, p.archived.watermark, p.settings); err != nil {
		return err
	}
	p.reportResult()
	return nil
}

// pageSize is the number of records that are read from Redis per request.
const pageSize = 1000

// redisPages yields the records of a span in Redis, without those that no archive can store.
func (p *procedure) redisPages(ctx context.Context, span redislog.Span) iter.Seq2[[]evtlog.Record, error] {
	return func(yield func([]evtlog.Record, error) bool) {
		for !span.Empty() {
			page, _, err := p.log.Page(ctx, span.After, span.To, pageSize)
			if err != nil {
				yield(nil, err)
				return
			}
			if len(page) == 0 {
				return
			}
			span.After = page[len(page)-1].ID
			page = slices.DeleteFunc(page, func(r evtlog.Record) bool { return evtlog.CheckSize(r.Fields) != nil })
			if !yield(page, nil) {
				return
			}
		}
	}
}

// bucketTimeout limits the wait for a record that is in the bucket, because reading it may download
// a whole object.
const bucketTimeout = 5 * time.Minute

// archivedRecords yields the records of a span in the archive. It fails if the archive stops
// replying, so that the lease passes to a process that can reach the archive.
func (p *procedure) archivedRecords(ctx context.Context, span redislog.Span) iter.Seq2[evtlog.Record, error] {
	timeout := replyTimeout
	if floor := p.archived.floor; evtid.Later(span.After, floor.Deleted).Less(floor.Dropped) {
		timeout = bucketTimeout
	}
	return func(yield func(evtlog.Record, error) bool) {
		if span.Empty() {
			return
		}
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		timer := time.AfterFunc(timeout, func() { cancel(context.DeadlineExceeded) })
		defer timer.Stop()
		for r, err := range tier.SkipGaps(ctx, p.cfg.Archive, p.stream, archive.Range{After: span.After, To: span.To, AtLeast: span.To}) {
			if err != nil {
				err = &RequestError{"read the archive", err}
			}
			if !yield(r, err) {
				return
			}
			timer.Reset(timeout)
		}
	}
}
