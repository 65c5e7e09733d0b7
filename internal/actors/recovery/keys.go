package recovery

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// This file restores idempotency keys. Their records can be in the bucket, because an erasure moves even
// the newest records there, or because the window is long. The procedure leaves those idempotency keys
// until the stream is ready, so that only appends with an idempotency key wait for the bucket.

// restoreKeys copies the unexpired idempotency keys of the records in span from the archive to Redis. It
// marks those in the bucket as missing instead.
func (p *procedure) restoreKeys(ctx context.Context, span redislog.Span) error {
	if span.Empty() {
		return nil
	}
	w, err := p.currentWindows(ctx)
	if err != nil {
		return err
	}
	if !p.firstWithKey.IsZero() {
		w.backlogs, _ = w.covering(p.firstWithKey) // finish stores this backlog
	}
	span = w.open(span)
	if span.After.Less(p.tombstones.Newest) {
		if err := p.log.IdempotencyKeys().Restore(ctx, p.state, p.tombstones.ErasedAppends(ctx, span.After, span.To), w.remaining); err != nil {
			return err
		}
	}
	floor := p.archived.floor
	if evtid.Later(span.After, floor.Deleted).Less(floor.Dropped) {
		if err := p.log.IdempotencyKeys().SetMissing(ctx, p.state, floor.Dropped); err != nil {
			return err
		}
		span.After = floor.Dropped
	}
	return p.log.IdempotencyKeys().Restore(ctx, p.state, p.archivedRecords(ctx, span), w.remaining)
}

func (p *procedure) currentWindows(ctx context.Context) (windows, error) {
	now, err := p.log.Time(ctx)
	return windows{length: p.settings.Window, backlogs: p.archived.Backlogs, now: now}, err
}

// AwaitKeys is like [Recoverer.Await], and also restores the idempotency keys that are in the bucket.
func (r *Recoverer) AwaitKeys(ctx context.Context) error {
	if r.cfg.Archive == nil {
		_, err := r.awaitPeer(ctx, func(s redislog.State) bool { return r.log.Epoch().NeedsRecovery(s) || !s.KeysMissing.IsZero() })
		return err
	}
	state, err := r.Await(ctx)
	if err != nil {
		return err
	}
	if err := r.restoreMissingKeys(ctx, state); err != nil {
		return explain(err)
	}
	return nil
}

// restoreMissingKeys restores the idempotency keys that state reports as missing. The end of the epoch is
// not an error, because those keys then remain marked as missing.
func (r *Recoverer) restoreMissingKeys(ctx context.Context, state redislog.State) error {
	if state.KeysMissing.IsZero() {
		return nil
	}
	p := procedure{Recoverer: r, goal: r.ownGoal(never)}
	err := p.restoreKeysFromBucket(ctx)
	if err != nil && !errors.Is(err, evtlog.ErrRecovering) {
		return fmt.Errorf("cannot restore the idempotency keys in the bucket, so appends with an idempotency key fail: %w", err)
	}
	return nil
}

func (p *procedure) restoreKeysFromBucket(ctx context.Context) (err error) {
	select {
	case p.bucketLock <- struct{}{}:
		defer func() { <-p.bucketLock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	p.state, err = p.log.Epoch().State(ctx)
	if err != nil {
		return err
	}
	if !p.state.Ready() || p.state.KeysMissing.IsZero() {
		return nil
	}
	p.settings = p.state.Settings
	p.archived, err = p.checkArchive(ctx, p.state, p.goal)
	if err != nil {
		return err
	}
	w, err := p.currentWindows(ctx)
	if err != nil {
		return err
	}
	// The watermark is the lower ID if an operator has replaced the archive with an older copy.
	span := w.open(redislog.Span{To: evtid.Earlier(p.state.KeysMissing, p.archived.watermark)})
	if err := p.log.IdempotencyKeys().Restore(ctx, p.state, p.archivedRecords(ctx, span), w.remaining); err != nil {
		return err
	}
	return p.log.IdempotencyKeys().SetMissing(ctx, p.state, evtid.ID{})
}
