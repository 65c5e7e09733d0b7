package archiver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// flushPollInterval is the time between checks of the lease holder's progress.
const flushPollInterval = 20 * time.Millisecond

// Flush returns once all records that are currently in Redis are archived. It does not need a
// running actor. If an actor in any process holds the archiving lease, Flush waits up to twelve
// times [Config.Interval] for that actor, and then archives the remaining records itself.
func (a *Archiver) Flush(ctx context.Context) error {
	w := a.newWorker()
	defer w.lease.Release(ctx)
	return w.waitUntilArchived(ctx, 12*a.cfg.Interval)
}

// flushAtStop archives the remaining records when the actor stops. It trims nothing.
func (w *worker) flushAtStop(ctx context.Context, deadline time.Time) error {
	if err := w.waitUntilArchived(ctx, min(w.cfg.Interval*3/2, time.Until(deadline)/2)); err != nil {
		return fmt.Errorf("archiving of %s stopped before it reached the newest records in Redis: %w", w.cfg.Stream, stopCause(ctx, err))
	}
	return nil
}

// stopCause replaces err with a timeout if ctx has ended, because the supervisor does not report
// cancellation errors from a stopping actor.
func stopCause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.DeadlineExceeded
	}
	return err
}

// waitUntilArchived gives the lease holder up to wait to archive the records that are now in Redis,
// and then archives the rest itself.
func (w *worker) waitUntilArchived(ctx context.Context, wait time.Duration) error {
	newest, err := w.log.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return err
	}
	if len(newest) == 0 {
		return nil
	}
	// Prefer to wait for the lease holder. Concurrent archiving loses nothing, but wastes work.
	for began := time.Now(); ; {
		published, err := w.log.PublishedWatermark(ctx)
		if err != nil {
			return err
		}
		if !published.Less(newest[0].ID) {
			return nil
		}
		held, err := w.lease.Hold(ctx)
		if err != nil {
			return err
		}
		if held || time.Since(began) >= wait {
			if err := w.archiveRest(ctx, newest[0].ID); !errors.Is(err, errRestartCycle) {
				return err
			}
		}
		if err := supervise.Wait(ctx, flushPollInterval); err != nil {
			return err
		}
	}
}

// archiveRest archives the records through goal, with or without the lease.
func (w *worker) archiveRest(ctx context.Context, goal evtid.ID) error {
	w.isFlushing = true
	defer func() { w.isFlushing = false }()
	if err := w.sync(ctx); err != nil {
		return err
	}
	for more := true; more; more = w.cycle.hasBacklog && w.state.Published.Less(goal) {
		w.cycle = cycleState{}
		if err := w.archive(ctx); err != nil {
			return err
		}
	}
	return nil
}
