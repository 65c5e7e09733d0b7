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
	// archiverTimeout is how long letters wait for the archiver to make room: three of its passes.
	archiverTimeout = 3 * time.Second
	// roomPoll is the interval of the checks meanwhile.
	roomPoll = 20 * time.Millisecond
	// measurePage is how many letters are read at once.
	measurePage = 100
)

var errNoRoom = errors.New("its letters are not archived yet, so failed records stay pending; check the process that has the archive")

// DeadLimit keeps a dead stream within redislog.Log.MemoryShare, by trimming its oldest letters.
// If any process archives the source stream, only archived letters are trimmed. Otherwise trimmed
// letters are reported as [notice.Lost]. It is safe for concurrent use, also in several processes.
type DeadLimit struct {
	// Source is the consumed stream, Dead its dead stream.
	Source, Dead *redislog.Log
	// HasArchive is true if this process has the archive. That of another process is recognised
	// by its published watermark.
	HasArchive bool
	// Observer receives notice.Trimmed and notice.Lost. nil is none.
	Observer notice.Observer

	mu      sync.Mutex
	letters letterSizes
	// room is how many bytes may be appended before the next pass.
	room int
	// fullSince is when a pass first could not make room, zero if the last pass could.
	fullSince time.Time
}

// Spec returns the component that trims once a second, called "limit". It is [notice.Degraded]
// while [DeadLimit.Reserve] fails.
func (d *DeadLimit) Spec(tracker *activity.Tracker) supervise.Spec {
	return tracker.Periodic("limit", func(ctx context.Context) error {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.pass(ctx)
	})
}

// Reserve makes room for a letter of size bytes. It waits for the archiver if necessary. Once
// the dead stream has been full for three seconds, it fails at once.
func (d *DeadLimit) Reserve(ctx context.Context, size int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for pause := time.Duration(0); d.room <= 0; pause = roomPoll {
		if err := supervise.Wait(ctx, pause); err != nil {
			return err
		}
		if err := d.pass(ctx); err != nil {
			return err
		}
	}
	d.room -= size
	return nil
}

// pass measures and trims the dead stream, and sets room.
func (d *DeadLimit) pass(ctx context.Context) error {
	last, err := d.Dead.Last(ctx)
	if err != nil || d.room > 0 && last == d.letters.newest() {
		return err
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
	d.room = d.letters.room(limit)
	switch {
	case d.room > 0:
		d.fullSince = time.Time{}
	case d.fullSince.IsZero():
		d.fullSince = time.Now()
	case time.Since(d.fullSince) > archiverTimeout:
		return fmt.Errorf("retention: %s is at its limit of %d bytes: %w", d.Dead.Stream(), limit, errNoRoom)
	}
	return nil
}

// measure reads the letters that are new, and forgets those that have left the stream.
func (d *DeadLimit) measure(ctx context.Context) error {
	info, err := d.Dead.Info(ctx)
	if err != nil {
		return err
	}
	d.letters = d.letters.above(info.First.Prev())
	if int64(len(d.letters)) > info.Length {
		d.letters = nil // Redis has lost some
	}
	for d.letters.newest().Less(info.Newest) {
		page, _, err := d.Dead.Page(ctx, d.letters.newest(), info.Newest, measurePage)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, r := range page {
			d.letters = append(d.letters, letterSize{r.ID, evtlog.Size(r.Fields)})
		}
	}
	return nil
}

// trim removes the oldest letters if the limit is reached.
func (d *DeadLimit) trim(ctx context.Context, limit int) error {
	through := d.letters.trimPoint(limit)
	if through.IsZero() {
		return nil
	}
	watermark, archived, err := d.watermark(ctx)
	if archived {
		through = evtid.Earlier(through, watermark)
	}
	if err != nil || through.Less(d.letters[0].id) {
		return err
	}
	oldest := d.letters[0].id
	res, err := d.Dead.TrimThrough(ctx, through, watermark)
	var moved *redislog.WatermarkError
	if errors.As(err, &moved) {
		return nil // the next pass reads the new watermark
	}
	if res.Removed > 0 {
		d.letters = d.letters.above(through)
		d.Observer.Emit(notice.Trimmed{Stream: d.Dead.Stream(), Through: res.Through, Removed: res.Removed})
	}
	if !archived {
		d.Observer.Emit(notice.Lost{
			Stream: d.Dead.Stream(), After: oldest.Prev(), To: through, Uncertain: err != nil,
			Reason: fmt.Sprintf("the oldest dead letters were trimmed at the limit of %d bytes; give %s an archive to keep all", limit, d.Source.Stream()),
		})
	}
	return err
}

// watermark returns the published watermark of the dead stream, and whether it has an archive.
func (d *DeadLimit) watermark(ctx context.Context) (w evtid.ID, archived bool, err error) {
	w, err = d.Dead.PublishedWatermark(ctx)
	if err != nil {
		return w, false, err
	}
	source, err := d.Source.PublishedWatermark(ctx)
	return w, d.HasArchive || !w.IsZero() || !source.IsZero(), err
}

type letterSize struct {
	id    evtid.ID
	bytes int
}

// letterSizes lists the records of a dead stream, the oldest first.
type letterSizes []letterSize

func (l letterSizes) newest() evtid.ID {
	if len(l) == 0 {
		return evtid.ID{}
	}
	return l[len(l)-1].id
}

func (l letterSizes) above(id evtid.ID) letterSizes {
	return slices.DeleteFunc(l, func(s letterSize) bool { return !id.Less(s.id) })
}

// room returns the bytes that remain up to limit. A single letter of any size leaves room.
func (l letterSizes) room(limit int) int {
	for _, s := range l {
		limit -= s.bytes
	}
	if len(l) == 1 {
		return max(limit, 1)
	}
	return limit
}

// trimPoint returns the newest letter to trim, or the zero ID below the limit. A trim frees a
// quarter of the limit, so that trims and their reports are rare. The newest letter stays.
func (l letterSizes) trimPoint(limit int) (through evtid.ID) {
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
