package trimming

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/serverclock"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// ordinaryLag is how far behind a group may be while it blocks a trim, before the actor's health
// reports the group.
const ordinaryLag = 5 * time.Second

// Finder finds the trim point of one stream, which is the newest ID that the retention policy
// allows to be trimmed. The zero value is ready to use.
type Finder struct {
	// Held is the reason why the last trim stopped short of its trim point, or nil. The caller must
	// set Held after each trim.
	Held *redislog.HeldError

	clock     serverclock.Clock
	lastPoint evtid.ID
}

// Find returns the trim point, or the zero ID if fewer than minRecords records are due. more is
// true if newer records may also be due. While Held is set, Find returns its previous result, to
// avoid counting a growing backlog repeatedly.
func (f *Finder) Find(ctx context.Context, stream StreamReader, keep evtlog.Keep, minRecords int64) (through evtid.ID, more bool, err error) {
	if f.Held != nil {
		return f.lastPoint, true, nil
	}
	f.lastPoint, more, err = find(ctx, stream, keep, &f.clock, minRecords)
	return f.lastPoint, more, err
}

// Outcome returns the value that an otherwise successful cycle must return to
// [activity.Tracker.Run]. The value is nil unless the last trim was blocked.
func (f *Finder) Outcome() error {
	switch {
	case f.Held == nil:
		return nil
	case f.Held.Entry == "" && time.Since(f.Held.Oldest.Time()) < ordinaryLag:
		return activity.ErrUnfinished
	}
	return activity.WaitingError{Reason: f.Held}
}
