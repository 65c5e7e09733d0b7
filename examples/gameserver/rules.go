package main

import (
	"errors"
	"strconv"

	"github.com/evtlog/evtlog"
)

var (
	errNoRound = errors.New("there is no such round; join one with POST /rounds")
	errOver    = errors.New("the round is over; join the next one with POST /rounds")
)

// event is something that has happened in a round.
type event interface {
	// public returns the part that every player may know while the round is open.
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
	Beats  string `json:"beats,omitempty"` // the player who has lost the lead by this guess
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

// apply is the only change of a round, during play and after a restart.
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

// open, guess and timeOut are the commands of a round. Each returns the events that follow from it.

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
	guess := scored{Player: player, Code: code, Score: judge(r.secret, code).Score}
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

// message is a "you were beaten". It is the event of an inbox and also its state, because an inbox
// shows only its newest message.
type message struct {
	ID    evtlog.ID `json:"id"` // of the better guess
	To    string    `json:"to"`
	Round string    `json:"round"`
	By    string    `json:"by"`
	Score int       `json:"score"`
}

func (m *message) replace(newer message) { *m = newer }

// ifNewer is the command that sends m. A group can deliver a guess twice, and the id shows that.
func (m message) ifNewer(inbox message) ([]message, error) {
	if !inbox.ID.Less(m.ID) {
		return nil, nil
	}
	return []message{m}, nil
}

// No announcement has a code: with its score, it would help the other players.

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
