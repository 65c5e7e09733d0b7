package game

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/evtlog/evtlog"
)

// Bots opens rounds until ctx ends, and lets n players guess in turn until each is cracked.
// They fill the feed: after each turn their guesses have one more place right.
func (g *Game) Bots(ctx context.Context, n int, pause time.Duration, seed uint64) error {
	rnd := rand.New(rand.NewPCG(seed, seed))
	for ctx.Err() == nil {
		secret := Deal(rnd.IntN)
		var round string
		err := unhurried(ctx, func(ctx context.Context) (err error) {
			round, err = g.Open(ctx, secret)
			return err
		})
		if err != nil {
			return err
		}
		if err := g.playRound(ctx, rnd, round, secret, n, pause); err != nil {
			return err
		}
	}
	return nil
}

// unhurried gives an append its own time: the end of the game between the write and its
// reply would leave the outcome open. What was not written is tried again for a while.
func unhurried(ctx context.Context, f func(ctx context.Context) error) (err error) {
	own, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	for {
		var uncertain *evtlog.UncertainError
		if err = f(own); err == nil || errors.As(err, &uncertain) || errors.Is(err, evtlog.ErrStopped) {
			return err
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-own.Done():
			return err
		}
	}
}

// playRound makes guesses that get closer and ends with the secret itself.
func (g *Game) playRound(ctx context.Context, rnd *rand.Rand, round string, secret Code, players int, pause time.Duration) error {
	for known := 0; known <= Positions; known++ {
		for p := range players {
			code := closeTo(rnd, secret, known)
			err := unhurried(ctx, func(ctx context.Context) error {
				_, err := g.Guess(ctx, round, fmt.Sprintf("bot-%d", p+1), code)
				return err
			})
			if err != nil {
				return err
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
				return nil
			}
		}
	}
	return nil
}

// closeTo makes a code that has the first known places right and the rest of
// the secret's emojis shuffled.
func closeTo(rnd *rand.Rand, secret Code, known int) Code {
	c := secret
	rest := c[known:]
	rnd.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return c
}
