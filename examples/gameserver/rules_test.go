package main

import (
	"errors"
	"slices"
	"testing"
	"time"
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
	open := func(r round) ([]event, error) { return r.open(time.Now()) }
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
		"a round opens once":              {led, open, nil, nil},
		"a settled round stays closed":    {over, open, nil, errOver},
		"a late guess":                    {over, guess("bob", secret), nil, errOver},
		"an early guess":                  {round{}, guess("bob", secret), nil, errNoRound},
	} {
		if got, err := c.command(c.state); !slices.Equal(got, c.want) || !errors.Is(err, c.err) {
			t.Errorf("%s: %v, %v; want %v, %v", name, got, err, c.want, c.err)
		}
	}
}

func TestOnlyAnOpenRoundHasADeadline(t *testing.T) {
	var r round
	ends := time.Now()
	before := r.deadline()
	r.apply(opened{secret, ends})
	during := r.deadline()
	r.apply(settled{})
	if !before.IsZero() || !during.Equal(ends) || !r.deadline().IsZero() {
		t.Errorf("the deadline is %s before the round, %s during it, and %s afterwards", before, during, r.deadline())
	}
}

func TestAPlayerKeepsTheNewestMessage(t *testing.T) {
	newest := beaten{Round: roundName(10), Score: 460}
	for _, older := range []beaten{{Round: roundName(9), Score: 560}, {Round: roundName(10), Score: 240}} {
		var p player
		for _, message := range []beaten{older, newest, older} {
			p.apply(message)
		}
		if p.Beaten != newest {
			t.Errorf("the player sees %v, want %v", p.Beaten, newest)
		}
	}
}
