package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
)

var errStillOpen = errors.New("cannot replay a round that is still in progress; try again after the round ends")

// roundName returns the record key of a round. The key consists of three letters and 11 digits,
// which is the format that Announcement.Job requires.
func roundName(number int) string { return fmt.Sprintf("GAM%011d", number) }

// latestRound returns the number of the round to which the newest record belongs, or 1 if the log
// is empty.
func (g *game) latestRound(ctx context.Context) (int, error) {
	for rec, err := range g.log.Read(ctx, evtlog.Window{Reverse: true, Limit: 1}) {
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(strings.TrimPrefix(rec.Key(), "GAM"))
	}
	return 1, nil
}

// resume lets a browser catch up. It returns the round's events after the given ID, as
// announcements.
func (g *game) resume(ctx context.Context, name string, after evtlog.ID) ([]evtlog.Announcement, error) {
	r, last, err := g.rounds.State(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case r.secret == "":
		return nil, errNoRound
	case !after.Less(last):
		return nil, nil
	}
	var missed []evtlog.Announcement
	for rec, err := range g.log.Key(name).Read(ctx, evtlog.Window{After: after, To: last}) {
		if err != nil {
			return nil, err
		}
		e, err := events.Unmarshal(rec)
		if err != nil {
			return nil, err
		}
		a := e.public(name)
		a.ID = rec.ID
		missed = append(missed, a)
	}
	return missed, nil
}

// step is one record of a replay.
type step struct {
	At    time.Time `json:"at"`
	Type  string    `json:"type"`
	Event event     `json:"event"`
}

// replay returns a round's events within window. The events reveal the secret and the guesses, so
// the round must be over.
func (g *game) replay(ctx context.Context, name string, window evtlog.Window) ([]step, error) {
	r, _, err := g.rounds.State(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case r.secret == "":
		return nil, errNoRound
	case !r.over:
		return nil, errStillOpen
	}
	steps := []step{}
	for rec, err := range g.log.Key(name).Read(ctx, window) {
		if err != nil {
			return nil, err
		}
		e, err := events.Unmarshal(rec)
		if err != nil {
			return nil, err
		}
		steps = append(steps, step{At: rec.ID.Time(), Type: rec.Type(), Event: e})
	}
	return steps, nil
}
