package confirmation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

const (
	// firstWaitCheck is how long a caller waits for the archive before it checks that Redis has not
	// lost the record. The interval doubles after each check, up to lastWaitCheck.
	firstWaitCheck = time.Second
	lastWaitCheck  = 8 * time.Second
	// stoppedWaitTimeout limits the final watermark lookup after the stream has stopped.
	stoppedWaitTimeout = time.Second
)

var errMissingEverywhere = errors.New("the record is not in Redis, and archiving has not reached its ID")

// Redis reads the part of a stream that is in Redis. [redislog.Log] implements it.
type Redis interface {
	Page(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, watermark evtid.ID, err error)
}

// Recovery makes Redis agree with the archive. Package recovery implements it, and documents the methods.
type Recovery interface {
	AwaitReadable(context.Context) (redislog.State, error)
	Sync(context.Context) (redislog.State, error)
}

// Waiters tracks the callers that wait for records of one stream. Set the exported fields before
// the first use. Waiters is safe for concurrent use, and runs goroutines only while callers are
// waiting.
type Waiters struct {
	Stream evtlog.StreamName
	// AppendsWait is true if this process appends with Commit durability, and Redis receives each record before the
	// archive does.
	AppendsWait bool
	// Archive is nil if this process has no archive for the stream.
	Archive  archive.Archive
	Redis    Redis
	Recovery Recovery
	// Request asks the archiver to run immediately. It is called before each wait, and reports whether
	// the archiver runs in this process.
	Request func(context.Context) (isLocal bool)
	// ArchiverErr returns the current error of this process's archiver, which explains a failed wait.
	ArchiverErr func() error
	// Stopped is closed once the stream is closed.
	Stopped <-chan struct{}

	mu      sync.Mutex
	readers []*reader
	// confirmedThrough is the newest ID that was passed to OnStored, or zero.
	confirmedThrough evtid.ID
}

// IsLost reports whether a wait failed because its record has left the log.
func IsLost(err error) bool {
	return errors.Is(err, evtlog.ErrNotArchived) || errors.Is(err, errMissingEverywhere)
}

// AwaitOne is like [Waiters.Await] for one record, and returns an error that names that record.
func (w *Waiters) AwaitOne(ctx context.Context, id evtid.ID) error {
	switch {
	case w.Archive == nil:
		return &evtlog.ConfigError{Field: "Archive", Value: "nil", Reason: "WaitArchived requires an archive for " + string(w.Stream) + "; set Archive, or use a data directory"}
	case id.IsZero():
		return &evtlog.ConfigError{Field: "id", Value: id.String(), Reason: "must not be zero; pass the ID that an append returned"}
	}
	if err := w.Await(ctx, id)[0]; err != nil {
		return fmt.Errorf("cannot confirm that record %s of %s is archived: %w", id, w.Stream, err)
	}
	return nil
}

// Await waits for the records to be archived and returns one error per ID, which is nil for
// an archived record. The stream must have an archive.
func (w *Waiters) Await(ctx context.Context, ids ...evtid.ID) []error {
	return w.awaitTickets(ctx, (*ticket).err, ids)
}

// awaitAppended is like Await for records that evtlog has appended.
func (w *Waiters) awaitAppended(ctx context.Context, ids ...evtid.ID) []error {
	return w.awaitTickets(ctx, (*ticket).ownErr, ids)
}

func (w *Waiters) awaitTickets(ctx context.Context, resultOf func(*ticket) error, ids []evtid.ID) []error {
	tickets := make([]*ticket, len(ids))
	for i, id := range ids {
		tickets[i] = w.addTicket(id)
	}
	results := make([]error, 0, len(ids))
	for i, t := range tickets {
		if err := w.awaitTicket(ctx, t); err != nil {
			w.cancelTickets(tickets[i:]...)
			return append(results, slices.Repeat([]error{err}, len(ids)-i)...)
		}
		results = append(results, resultOf(t))
	}
	return results
}

// awaitTicket waits until t has a result. It returns an error only if it gives up before that.
func (w *Waiters) awaitTicket(ctx context.Context, t *ticket) error {
	pause := firstWaitCheck
	check := time.NewTimer(pause)
	defer check.Stop()
	stopped := w.Stopped
	for {
		select {
		case <-t.done:
			return nil
		case <-ctx.Done():
			return w.withArchiverError(context.Cause(ctx))
		case <-stopped:
			if !w.archivedBeforeStop(ctx, t.ID) {
				return w.withArchiverError(evtlog.ErrStopped)
			}
			stopped = nil
		case <-check.C:
			if w.isMissingEverywhere(ctx, t.ID) {
				return errMissingEverywhere
			}
			w.Request(ctx)
			pause = min(2*pause, lastWaitCheck)
			check.Reset(pause)
		}
	}
}

// withArchiverError adds the local archiver's current error, if any, to err.
func (w *Waiters) withArchiverError(err error) error {
	if cause := w.ArchiverErr(); cause != nil {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}

func (w *Waiters) archivedBeforeStop(ctx context.Context, id evtid.ID) bool {
	ctx, cancel := context.WithTimeout(ctx, stoppedWaitTimeout)
	defer cancel()
	watermark, err := w.Archive.Watermark(ctx, w.Stream)
	return err == nil && !watermark.Less(id)
}

// isMissingEverywhere reports whether both Redis and the archive end before the record. On an idle
// stream, a wait for such a record would never end. Redis is checked first, so that a record that
// is archived and trimmed in the meantime is found in the archive.
func (w *Waiters) isMissingEverywhere(ctx context.Context, id evtid.ID) bool {
	live, _, err := w.Redis.Page(ctx, id.Prev(), evtid.Max, 1)
	if err != nil {
		return false
	}
	if len(live) > 0 {
		return false
	}
	watermark, err := w.Archive.Watermark(ctx, w.Stream)
	return err == nil && watermark.Less(id)
}
