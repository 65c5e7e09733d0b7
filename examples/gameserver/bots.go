package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"
)

// bot is a computer player. It joins the rounds that human players open.
type bot struct {
	game  *game
	name  string
	round string
	best  string // the best code so far in that round
	score int
}

// startBots runs each bot as a supervised task, which the runtime restarts after an error.
func startBots(g *game, names []string) error {
	for _, name := range names {
		b := &bot{game: g, name: name}
		if err := g.rt.Go(name, b.run); err != nil {
			return err
		}
	}
	return nil
}

// run makes a guess every 4 to 12 seconds until ctx is cancelled.
func (b *bot) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(4*time.Second + rand.N(8*time.Second)):
		}
		err := b.guess(ctx)
		if err != nil && !errors.Is(err, errOver) && !errors.Is(err, errNoRound) {
			return err
		}
	}
}

func (b *bot) guess(ctx context.Context) error {
	number, err := b.game.latestRound(ctx)
	if err != nil {
		return err
	}
	if b.round != roundName(number) {
		b.round = roundName(number)
		b.best, b.score = randomCode(), 0
	}
	code := vary(b.best)
	v, err := b.game.guess(ctx, b.round, b.name, code)
	if err != nil {
		return err
	}
	if v.Score > b.score {
		b.best, b.score = code, v.Score
	}
	return nil
}

// vary returns a code that differs from the given one in one or two places.
func vary(code string) string {
	for {
		row := []rune(code)
		row[rand.N(codeLength)] = []rune(randomCode())[0]
		row[rand.N(codeLength)] = []rune(randomCode())[0]
		if string(row) != code && validCode(string(row)) {
			return string(row)
		}
	}
}
