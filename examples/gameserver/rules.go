package main

import (
	"errors"
	"math/rand/v2"
	"slices"
)

const (
	emojis     = "🍎🍋🍇🍉🍒🥝🍍🥥"
	codeLength = 4
)

var (
	errBadGuess = errors.New("a guess needs a player, and a code with four of " + emojis)
	errOver     = errors.New("the match is over; start a new one")
)

// event is one record of a match, as spectators see it.
type event struct {
	Type   string `json:"type"` // "guessed" or "won"
	Player string `json:"player"`
	Code   string `json:"code"`
	Hint   string `json:"hint,omitempty"`
}

// state is a match after some events.
type state struct {
	secret string
	over   bool
}

func newSecret() string {
	all := []rune(emojis)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return string(all[:codeLength])
}

// decide returns the events that follow from a guess. It changes nothing.
func (s *state) decide(player, code string) ([]event, error) {
	switch {
	case s.over:
		return nil, errOver
	case player == "" || len([]rune(code)) != codeLength:
		return nil, errBadGuess
	}
	events := []event{{Type: "guessed", Player: player, Code: code, Hint: hint(s.secret, code)}}
	if code == s.secret {
		events = append(events, event{Type: "won", Player: player, Code: code})
	}
	return events, nil
}

// apply is the only change of a state, during play and during a rebuild.
func (s *state) apply(e event) { s.over = e.Type == "won" }

// hint marks each emoji of a code: ● in its place, ○ elsewhere in the secret, · not in it.
func hint(secret, code string) string {
	marks := []rune(code)
	for i, emoji := range marks {
		switch slices.Index([]rune(secret), emoji) {
		case i:
			marks[i] = '●'
		case -1:
			marks[i] = '·'
		default:
			marks[i] = '○'
		}
	}
	return string(marks)
}
