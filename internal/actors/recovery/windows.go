package recovery

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// The window of an idempotency key starts when its record is archived, but the archive does not store that
// time. Recovery therefore assumes that a record was archived within a grace period after the time in its
// ID. If archiving takes longer, as after an outage, the archiver stores a [Backlog] with the stream's
// settings. A restored idempotency key can thus outlast its window by the grace period.

// gracePeriod is proportional to the window, so that a stream never has more than about twenty backlogs.
func gracePeriod(window time.Duration) time.Duration { return window / 10 }

// Backlog states that the records above After may have been archived as late as Until, on the Redis clock.
type Backlog struct {
	After evtid.ID  `json:"after"`
	Until time.Time `json:"until"`
}

// windows describes the idempotency windows of a stream's archived records at the time now.
type windows struct {
	length   time.Duration
	backlogs []Backlog
	now      time.Time
}

// archivedBy returns the latest time at which a record may have been archived.
func (w windows) archivedBy(id evtid.ID) time.Time {
	latest := id.Time().Add(gracePeriod(w.length))
	for _, b := range w.backlogs {
		if b.After.Less(id) && b.Until.After(latest) {
			latest = b.Until
		}
	}
	return latest
}

// remaining returns the rest of a record's window.
func (w windows) remaining(id evtid.ID) time.Duration {
	return w.length - max(0, w.now.Sub(w.archivedBy(id)))
}

// openBacklogs returns the backlogs whose windows have not ended.
func (w windows) openBacklogs() []Backlog {
	return slices.DeleteFunc(slices.Clone(w.backlogs), func(b Backlog) bool { return w.now.Sub(b.Until) > w.length })
}

// open returns the part of span whose windows have not ended.
func (w windows) open(span redislog.Span) redislog.Span {
	ended, _ := evtid.Before(w.now.Add(-w.length).Add(-gracePeriod(w.length))) // zero if that time is before all IDs
	for _, b := range w.openBacklogs() {
		ended = evtid.Earlier(ended, b.After)
	}
	span.After = evtid.Later(span.After, ended)
	return span
}

// isLate reports whether a record that is being archived needs a new backlog. It reserves half of the
// grace period for the write to the archive.
func (w windows) isLate(id evtid.ID) bool {
	return w.archivedBy(id).Sub(w.now) < gracePeriod(w.length)/2
}

// covering returns the backlogs to store, given that the records from id onwards are being archived.
func (w windows) covering(id evtid.ID) (backlogs []Backlog, changed bool) {
	if !w.isLate(id) {
		return w.backlogs, false
	}
	return append(w.openBacklogs(), Backlog{After: id.Prev(), Until: w.now.Add(gracePeriod(w.length)).UTC()}), true
}

// NoteArchiving ensures that a later recovery does not end the idempotency windows of a batch too early.
// It uses the archive only if the batch is late. Call it before archiving the batch, because the process
// may crash immediately afterwards, and again before publishing the watermark, because the write may have
// been slow. The error is [evtlog.ErrRecovering], a [*RequestError] or an error of Redis.
func (r *Recoverer) NoteArchiving(ctx context.Context, in redislog.State, batch []evtlog.Record) error {
	i := slices.IndexFunc(batch, hasIdempotencyKey)
	if i < 0 {
		return nil
	}
	return r.storeBacklog(ctx, in, in.Settings.Window, batch[i].ID)
}

func hasIdempotencyKey(r evtlog.Record) bool {
	_, ok := wire.ParseIdempotencyTag(r)
	return ok
}

// storeBacklog stores a backlog if the record oldest, which is being archived, needs one.
func (r *Recoverer) storeBacklog(ctx context.Context, in redislog.State, window time.Duration, oldest evtid.ID) error {
	if window == 0 || oldest.IsZero() {
		return nil
	}
	now, err := r.estimateTime(ctx)
	if err != nil {
		return err
	}
	w := windows{length: window, now: now}
	if !w.isLate(oldest) {
		return nil
	}
	err = r.cfg.Snapshots.UpdateBacklogs(ctx, in, func(stored []Backlog) ([]Backlog, bool) {
		w.backlogs = stored
		return w.covering(oldest)
	})
	if err != nil && !errors.Is(err, evtlog.ErrRecovering) {
		return &RequestError{"store the start of the idempotency window in the archive", err}
	}
	return err
}

// clockReading is the time on the Redis clock, and the local time at which it was requested.
type clockReading struct{ redis, local time.Time }

// estimateTime returns the time on the Redis clock. It asks Redis at most once a second, so that a batch
// normally needs no additional round trip.
func (r *Recoverer) estimateTime(ctx context.Context) (time.Time, error) {
	local := time.Now()
	if last := r.clock.Load(); last != nil && local.Sub(last.local) < time.Second {
		return last.redis.Add(local.Sub(last.local)), nil
	}
	now, err := r.log.Time(ctx)
	if err != nil {
		return now, err
	}
	r.clock.Store(&clockReading{redis: now, local: local})
	return now, nil
}
