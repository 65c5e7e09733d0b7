package main

import (
	"errors"
	"slices"
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

// The codes of the tests, from the worst to the best.
const (
	miss   = "🍍🥥🌶🌽🍄🥕" // 0
	far    = "🥝🍒🍉🍇🍋🍎" // 240
	near   = "🍋🍎🍇🍉🍒🥕" // 460
	nearer = "🍋🍎🍇🍉🍒🥝" // 560
	secret = "🍎🍋🍇🍉🍒🥝"
)

func TestScoreGuess(t *testing.T) {
	for code, want := range map[string]verdict{
		miss:   {Off: [6]int{-1, -1, -1, -1, -1, -1}},
		far:    {Off: [6]int{5, 3, 1, 1, 3, 5}, Score: 240},
		near:   {Off: [6]int{1, 1, 0, 0, 0, -1}, Score: 460},
		secret: {Score: 600},
	} {
		if got := scoreGuess(secret, code); got != want || !validCode(code) {
			t.Errorf("%s gets %v, want %v", code, got, want)
		}
	}
	for _, code := range []string{"", "🍎🍋🍇🍉🍒", secret + "🥕", "🍎🍎🍇🍉🍒🥝", "🍎🍋🍇🍉🍒x", "🍎🍋🍇🍉🍒\xff"} {
		if validCode(code) {
			t.Errorf("%q is valid", code)
		}
	}
}

func TestCommandsOfARound(t *testing.T) {
	guess := func(player, code string) func(round) ([]event, error) {
		return func(r round) ([]event, error) { return r.guess(player, code) }
	}
	led, over := round{secret: secret, leader: "ada", best: 460}, round{secret: secret, over: true}
	for name, c := range map[string]struct {
		state   round
		command func(round) ([]event, error)
		want    []event
		err     error
	}{
		"a better guess beats the leader": {led, guess("bob", nearer), []event{scored{"bob", nearer, 560, "ada"}}, nil},
		"an equal guess does not":         {led, guess("bob", near), []event{scored{"bob", near, 460, ""}}, nil},
		"the leader's own does not":       {led, guess("ada", nearer), []event{scored{"ada", nearer, 560, ""}}, nil},
		"the secret settles":              {led, guess("bob", secret), []event{scored{"bob", secret, 600, "ada"}, settled{"bob", 600}}, nil},
		"the leader wins on time":         {led, round.timeOut, []event{settled{"ada", 460}}, nil},
		"a round opens once":              {led, round.open, nil, nil},
		"a round is settled once":         {over, round.timeOut, nil, nil},
		"an erased round is not settled":  {round{}, round.timeOut, nil, nil},
		"a settled round stays closed":    {over, round.open, nil, errOver},
		"a late guess":                    {over, guess("bob", secret), nil, errOver},
		"an early guess":                  {round{}, guess("bob", secret), nil, errNoRound},
	} {
		if got, err := c.command(c.state); !slices.Equal(got, c.want) || !errors.Is(err, c.err) {
			t.Errorf("%s: %v, %v; want %v, %v", name, got, err, c.want, c.err)
		}
	}
}

func TestAMessageIsSentOnce(t *testing.T) {
	older, newer := message{ID: evtid.Max.Prev()}, message{ID: evtid.Max}
	for _, c := range []struct {
		inbox, sent message
		want        int
	}{{message{}, older, 1}, {older, newer, 1}, {newer, newer, 0}, {newer, older, 0}} {
		if got, _ := c.sent.ifNewer(c.inbox); len(got) != c.want {
			t.Errorf("%v into the inbox %v gives %v", c.sent, c.inbox, got)
		}
	}
}
