package trimming

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/internal/serverclock"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// ordinaryLag is how far a group that holds a trim may be behind before health names it.
const ordinaryLag = 5 * time.Second

// Finder finds the trim points of one stream. The zero value is ready to use.
type Finder struct {
	// Held is why the last trim ended early, or nil. The caller sets it after each trim.
	Held *redislog.HeldError

	clock serverclock.Clock
	last  evtid.ID
}

// Find returns the newest record that is due to be trimmed, or the zero ID if fewer than slack
// records are due. more is true if newer records may be due as well. While the trim is held, Find
// repeats its result, and so does not count a growing backlog again and again.
func (f *Finder) Find(ctx context.Context, live Live, keep evtlog.Keep, slack int64) (through evtid.ID, more bool, err error) {
	if f.Held != nil {
		return f.last, true, nil
	}
	f.last, more, err = find(ctx, live, keep, &f.clock, slack)
	return f.last, more, err
}

// Outcome returns the result of a pass without errors, for [activity.Tracker.Run].
func (f *Finder) Outcome() error {
	switch {
	case f.Held == nil:
		return nil
	case f.Held.Entry == "" && time.Since(f.Held.Oldest.Time()) < ordinaryLag:
		return activity.ErrUnfinished
	}
	return activity.WaitingError{Reason: f.Held}
}
