package main

import (
	"strconv"

	"github.com/evtlog/evtlog"
)

// playerEvent is something that has happened to a player.
type playerEvent any

var playerEvents = evtlog.Types[playerEvent]{"joined": joined{}, "beaten": beaten{}, "won": won{}}

type joined struct{}

// beaten tells a player that another player has taken the lead.
type beaten struct {
	To    string `json:"to"`
	Round string `json:"round"`
	By    string `json:"by"`
	Score int    `json:"score"`
}

// won is the prize for a round: one coin for each point of the winning guess.
type won struct {
	Round string `json:"round"`
	Coins int    `json:"coins"`
}

// player is the state of a player. The zero value is a player who has not joined, or was erased.
type player struct {
	Joined bool   `json:"joined"`
	Coins  int    `json:"coins"`
	Beaten beaten `json:"beaten,omitzero"` // the most recent loss of the lead
}

func (p *player) apply(e playerEvent) {
	switch e := e.(type) {
	case joined:
		p.Joined = true
	case won:
		p.Coins += e.Coins
	case beaten:
		if e.after(p.Beaten) { // a retried message can arrive after a newer message
			p.Beaten = e
		}
	}
}

// join is the only command that creates a player.
func (p player) join() ([]playerEvent, error) {
	if p.Joined {
		return nil, nil
	}
	return []playerEvent{joined{}}, nil
}

// receive returns a command that stores e. The command ignores an unknown player, so that a
// later prize or message cannot recreate a player who was erased.
func receive(e playerEvent) func(player) ([]playerEvent, error) {
	return func(p player) ([]playerEvent, error) {
		if !p.Joined {
			return nil, nil
		}
		return []playerEvent{e}, nil
	}
}

// after reports whether e happened later than other. Within a round, the leading score only rises.
func (e beaten) after(other beaten) bool {
	if e.Round != other.Round {
		return e.Round > other.Round
	}
	return e.Score > other.Score
}

func (e beaten) public(round string) evtlog.Announcement {
	extra := []evtlog.Field{evtlog.F("to", e.To), evtlog.F("by", e.By), evtlog.F("score", strconv.Itoa(e.Score))}
	return evtlog.Announcement{Event: "beaten", Job: round, Extra: extra}
}
