package retention

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

const (
	// archiverTimeout is how long a new dead letter waits for the archiver to make room. It covers
	// three of the archiver's cycles.
	archiverTimeout = 3 * time.Second
	// roomPollInterval is the time between checks for room during that wait.
	roomPollInterval = 20 * time.Millisecond
	// measurePageSize is the number of dead letters that one command reads.
	measurePageSize = 100
)

var errNoRoom = errors.New("the dead letters are not archived yet, so failed records stay pending; check the process that archives the stream")

// DeadLimit limits the Redis memory of a dead-letter stream to [redislog.Log.MemoryShare] by
// trimming the oldest dead letters. If any process archives the source stream, only archived dead
// letters are trimmed. Otherwise the trimmed dead letters are deleted permanently and reported as
// [notice.Lost].
//
// A DeadLimit is safe for concurrent use, and several processes may limit the same stream.
type DeadLimit struct {
	// Source is the stream whose failed records become dead letters.
	Source *redislog.Log
	// Dead is the dead-letter stream of Source.
	Dead *redislog.Log
	// HasArchive is true if this process has opened the archive. Archiving by another process is
	// detected through Redis.
	HasArchive bool
	// Observer, if not nil, receives [notice.Trimmed] and [notice.Lost].
	Observer notice.Observer

	mu    sync.Mutex
	sizes deadLetterSizes
	// freeBytes is how much may be appended before the stream must be measured again.
	freeBytes int
	// fullSince is when enforce first failed to make room, or zero if the stream has room.
	fullSince time.Time
}

// Spec returns the specification of the actor "limit", which enforces the limit once a second. The
// actor is [notice.Degraded] while [DeadLimit.Reserve] fails.
func (d *DeadLimit) Spec(tracker *activity.Tracker) supervise.Spec {
	return tracker.Periodic("limit", func(ctx context.Context) error {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.enforce(ctx)
	})
}

// Reserve makes room for a dead letter of size bytes. If the stream is full of unarchived dead
// letters, Reserve waits for the archiver. Once the stream has been full for three seconds, Reserve
// returns an error without waiting.
func (d *DeadLimit) Reserve(ctx context.Context, size int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for delay := time.Duration(0); d.freeBytes <= 0; delay = roomPollInterval {
		if err := supervise.Wait(ctx, delay); err != nil {
			return err
		}
		if err := d.enforce(ctx); err != nil {
			return err
		}
	}
	d.freeBytes -= size
	return nil
}

// enforce measures and trims the dead-letter stream, and updates freeBytes. The caller must hold
// d.mu.
func (d *DeadLimit) enforce(ctx context.Context) error {
	last, err := d.Dead.Last(ctx)
	if err != nil {
		return err
	}
	if d.freeBytes > 0 && last == d.sizes.newest() {
		return nil
	}
	limit, err := d.Dead.MemoryShare(ctx)
	if err != nil {
		return err
	}
	if err := d.measure(ctx); err != nil {
		return err
	}
	if err := d.trim(ctx, limit); err != nil {
		return err
	}
	d.freeBytes = d.sizes.room(limit)
	switch {
	case d.freeBytes > 0:
		d.fullSince = time.Time{}
	case d.fullSince.IsZero():
		d.fullSince = time.Now()
	case time.Since(d.fullSince) > archiverTimeout:
		return fmt.Errorf("%s has reached its limit of %d bytes: %w", d.Dead.Stream(), limit, errNoRoom)
	}
	return nil
}

// measure adds the sizes of new dead letters to d.sizes, and removes those that have left Redis.
func (d *DeadLimit) measure(ctx context.Context) error {
	info, err := d.Dead.Info(ctx)
	if err != nil {
		return err
	}
	d.sizes = d.sizes.above(info.First.Prev())
	if int64(len(d.sizes)) > info.Length {
		d.sizes = nil // some are missing from Redis, so measure all again
	}
	for d.sizes.newest().Less(info.Newest) {
		page, _, err := d.Dead.Page(ctx, d.sizes.newest(), info.Newest, measurePageSize)
		if err != nil {
			return err
		}
		if len(page) == 0 {
			return nil
		}
		for _, r := range page {
			d.sizes = append(d.sizes, deadLetterSize{r.ID, evtlog.Size(r.Fields)})
		}
	}
	return nil
}

// trim removes the oldest dead letters if the limit is reached.
func (d *DeadLimit) trim(ctx context.Context, limit int) error {
	through := d.sizes.trimPoint(limit)
	if through.IsZero() {
		return nil
	}
	watermark, archived, err := d.watermark(ctx)
	if err != nil {
		return err
	}
	if archived {
		through = evtid.Earlier(through, watermark)
	}
	if through.Less(d.sizes[0].id) {
		return nil
	}
	oldest := d.sizes[0].id
	res, err := d.Dead.TrimThrough(ctx, through, watermark)
	if redislog.IsOutdated(err) {
		return nil // the next call reads the new watermark
	}
	if res.Held != nil {
		through = res.Held.Through
	}
	if through.Less(oldest) {
		return res.Held
	}
	if res.Removed > 0 {
		d.sizes = d.sizes.above(through)
		d.Observer.Emit(notice.Trimmed{Stream: d.Dead.Stream(), Through: res.Through, Removed: res.Removed})
	}
	if !archived {
		d.Observer.Emit(notice.Lost{
			Stream: d.Dead.Stream(), After: oldest.Prev(), To: through, Uncertain: err != nil,
			Reason: fmt.Sprintf("the oldest dead letters were trimmed at the limit of %d bytes; add an archive to %s to keep all dead letters", limit, d.Source.Stream()),
		})
	}
	return err
}

// watermark returns the ID of the newest archived dead letter, and whether any process archives the
// stream.
func (d *DeadLimit) watermark(ctx context.Context) (w evtid.ID, archived bool, err error) {
	w, err = d.Dead.PublishedWatermark(ctx)
	if err != nil {
		return w, false, err
	}
	source, err := d.Source.PublishedWatermark(ctx)
	return w, d.HasArchive || !w.IsZero() || !source.IsZero(), err
}

type deadLetterSize struct {
	id    evtid.ID
	bytes int
}

// deadLetterSizes lists the records of a dead-letter stream, oldest first.
type deadLetterSizes []deadLetterSize

func (l deadLetterSizes) newest() evtid.ID {
	if len(l) == 0 {
		return evtid.ID{}
	}
	return l[len(l)-1].id
}

func (l deadLetterSizes) above(id evtid.ID) deadLetterSizes {
	return slices.DeleteFunc(l, func(s deadLetterSize) bool { return !id.Less(s.id) })
}

// room returns the bytes that remain below limit. The result is always positive for a single dead
// letter, which is never trimmed and would otherwise block the stream.
func (l deadLetterSizes) room(limit int) int {
	for _, s := range l {
		limit -= s.bytes
	}
	if len(l) == 1 {
		return max(limit, 1)
	}
	return limit
}

// trimPoint returns the ID of the newest dead letter to trim, or the zero ID if the stream is below
// limit. A trim frees a quarter of the limit, so that trims and their notices are rare. The
// stream's newest dead letter is always kept.
func (l deadLetterSizes) trimPoint(limit int) (through evtid.ID) {
	room := l.room(limit)
	if room > 0 {
		return through
	}
	for i := 0; i < len(l)-1 && room < limit/4; i++ {
		through = l[i].id
		room += l[i].bytes
	}
	return through
}
