package main

import (
	"errors"
	"strconv"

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
	Secret string `json:"secret"`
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
	leader string
	best   int
	over   bool
}

// apply updates the state with one event. evtlog calls it for new events, and for stored events
// after a restart.
func (r *round) apply(e event) {
	switch e := e.(type) {
	case opened:
		r.secret = e.Secret
	case scored:
		if e.Score > r.best {
			r.leader, r.best = e.Player, e.Score
		}
	case settled:
		r.over = true
	}
}

// open, guess and timeOut are a round's commands. Each checks the rules against the current state,
// and returns the events to append.

func (r round) open() ([]event, error) {
	switch {
	case r.over:
		return nil, errOver
	case r.secret != "":
		return nil, nil
	}
	return []event{opened{Secret: randomCode()}}, nil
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

func (r round) timeOut() ([]event, error) {
	if r.over || r.secret == "" {
		return nil, nil
	}
	return []event{settled{Winner: r.leader, Score: r.best}}, nil
}

// message tells a player that another player has taken the lead. An inbox keeps only its newest
// message, so message is both the event type and the state type of the inbox entity.
type message struct {
	ID    evtlog.ID `json:"id"` // the ID of the guess that took the lead
	To    string    `json:"to"`
	Round string    `json:"round"`
	By    string    `json:"by"`
	Score int       `json:"score"`
}

func (m *message) replace(newer message) { *m = newer }

// ifNewer is the command that puts m into an inbox. A consumer group can deliver a guess twice, so
// ifNewer compares IDs to ignore duplicates.
func (m message) ifNewer(inbox message) ([]message, error) {
	if !inbox.ID.Less(m.ID) {
		return nil, nil
	}
	return []message{m}, nil
}

// Announcements omit the guessed code, because a code and its score would help the other players.

func (opened) public(round string) evtlog.Announcement {
	return evtlog.Announcement{Event: "opened", Job: round}
}

func (e scored) public(round string) evtlog.Announcement {
	extra := []evtlog.Field{evtlog.F("player", e.Player), evtlog.F("score", strconv.Itoa(e.Score))}
	return evtlog.Announcement{Event: "scored", Job: round, Extra: extra}
}

func (settled) public(round string) evtlog.Announcement {
	return evtlog.Announcement{Event: "settled", Job: round}
}

func (m message) public(round string) evtlog.Announcement {
	extra := []evtlog.Field{evtlog.F("to", m.To), evtlog.F("by", m.By), evtlog.F("score", strconv.Itoa(m.Score))}
	return evtlog.Announcement{Event: "beaten", Job: round, Extra: extra}
}
