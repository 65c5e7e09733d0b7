package archiver

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
)

// flushPoll is the time between two checks whether the holder of the lease has archived.
const flushPoll = 20 * time.Millisecond

// Flush returns once the records that are in the stream now are archived. It trims nothing. Call
// it after the writer and the components have stopped.
//
// If another process holds the lease, Flush waits for the next pass of that process, and then
// archives the rest itself. Errors: *ArchiveError, *SetBackError, and those of Redis.
func (a *Archiver) Flush(ctx context.Context) error {
	newest, err := a.log.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil || len(newest) == 0 {
		return err
	}
	defer a.lease.Release(ctx)
	// Two processes that archive at once lose nothing, but groups may get a run twice.
	wait := a.cfg.Every * 3 / 2
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	for began := time.Now(); ; {
		published, err := a.log.PublishedWatermark(ctx)
		if err != nil || !published.Less(newest[0].ID) {
			return err
		}
		held, err := a.lease.Hold(ctx)
		if err != nil {
			return err
		}
		if held || time.Since(began) >= wait {
			if err := a.locked(ctx, func() error { return a.archiveRest(ctx) }); !overtaken(err, published) {
				return err
			}
		}
		if err := supervise.Wait(ctx, flushPoll); err != nil {
			return err
		}
	}
}

// archiveRest archives all records, with or without the lease.
func (a *Archiver) archiveRest(ctx context.Context) error {
	a.flushing = true
	defer func() { a.flushing = false }()
	if err := a.compare(ctx); err != nil {
		return err
	}
	if err := a.archive(ctx, true); err != nil {
		return err
	}
	return a.checkHead(ctx)
}

// overtaken reports whether err only says that another process has archived since published was read.
func overtaken(err error, published evtid.ID) bool {
	var setBack *SetBackError
	return errors.Is(err, errAgain) || errors.As(err, &setBack) && setBack.Published != published
}
