package main

import (
	"errors"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
)

var (
	errNoRound = errors.New("round not found; join a round with POST /rounds")
	errOver    = errors.New("the round is over; join the next round with POST /rounds")
)

// event is something that has happened in a round.
type event interface {
	// public returns the part of the event that all players may see while the round is open.
	public(round string) evtlog.Announcement
}

var events = evtlog.Types[event]{"opened": opened{}, "scored": scored{}, "settled": settled{}}

type opened struct {
	Secret string    `json:"secret"`
	Ends   time.Time `json:"ends"`
}

type scored struct {
	Player string `json:"player"`
	Code   string `json:"code"`
	Score  int    `json:"score"`
	Beats  string `json:"beats,omitempty"` // the player who lost the lead to this guess
}

type settled struct {
	Winner string `json:"winner,omitempty"` // empty if no guess has scored
	Score  int    `json:"score"`
}

// round is the state of a round. The zero value is a round that has not begun.
type round struct {
	secret string
	ends   time.Time
	leader string
	best   int
	over   bool
}

// apply updates the state with one event. evtlog calls it for new events, and for stored events
// after a restart.
func (r *round) apply(e event) {
	switch e := e.(type) {
	case opened:
		r.secret, r.ends = e.Secret, e.Ends
	case scored:
		if e.Score > r.best {
			r.leader, r.best = e.Player, e.Score
		}
	case settled:
		r.over = true
	}
}

// open and guess are a round's commands. Each checks the rules against the current state, and
// returns the events to append.

func (r round) open(ends time.Time) ([]event, error) {
	switch {
	case r.over:
		return nil, errOver
	case r.secret != "":
		return nil, nil
	}
	return []event{opened{Secret: randomCode(), Ends: ends}}, nil
}

func (r round) guess(player, code string) ([]event, error) {
	switch {
	case r.over:
		return nil, errOver
	case r.secret == "":
		return nil, errNoRound
	}
	guess := scored{Player: player, Code: code, Score: scoreGuess(r.secret, code).Score}
	if guess.Score > r.best && player != r.leader {
		guess.Beats = r.leader
	}
	if code == r.secret {
		return []event{guess, settled{Winner: player, Score: guess.Score}}, nil
	}
	return []event{guess}, nil
}

// deadline returns the time at which evtlog calls timeOut. The zero time means never.
func (r round) deadline() time.Time {
	if r.over {
		return time.Time{}
	}
	return r.ends
}

func (r round) timeOut(time.Time) []event {
	return []event{settled{Winner: r.leader, Score: r.best}}
}

// Announcements omit the guessed code, because a code and its score would help the other players.

func (e opened) public(round string) evtlog.Announcement {
	extra := []evtlog.Field{evtlog.F("ends", e.Ends.Format(time.RFC3339Nano))}
	return evtlog.Announcement{Event: "opened", Job: round, Extra: extra}
}

func (e scored) public(round string) evtlog.Announcement {
	extra := []evtlog.Field{evtlog.F("player", e.Player), evtlog.F("score", strconv.Itoa(e.Score))}
	return evtlog.Announcement{Event: "scored", Job: round, Extra: extra}
}

func (settled) public(round string) evtlog.Announcement {
	return evtlog.Announcement{Event: "settled", Job: round}
}
