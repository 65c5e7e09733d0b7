package game

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

// Rivals are the names of the bots that play against people.
var Rivals = []string{"mira", "jonas", "ada"}

// opened is a round that people have joined.
type opened struct {
	round  string
	secret Code
}

// Join returns the round that people play now, and opens one if the last is over.
func (g *Game) Join(ctx context.Context) (string, error) {
	g.joining.Lock()
	defer g.joining.Unlock()
	if g.joined != "" && !g.settled(g.joined) {
		return g.joined, nil
	}
	secret := Deal(rand.IntN)
	round, err := g.Open(ctx, secret)
	if err != nil {
		return "", err
	}
	g.joined = round
	select {
	case g.rounds <- opened{round, secret}:
	default: // the rivals do not play
	}
	return round, nil
}

// PlayRivals lets the rivals play in each round that people open, until ctx ends.
func (g *Game) PlayRivals(ctx context.Context) error {
	for {
		select {
		case r := <-g.rounds:
			if err := g.playAgainst(ctx, r); err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// playAgainst plays a round until it is cracked. Each rival knows one place
// more every few guesses, and thinks as long as a person.
func (g *Game) playAgainst(ctx context.Context, r opened) error {
	known := make([]int, len(Rivals))
	next := make([]time.Time, len(Rivals))
	for i := range Rivals {
		next[i] = time.Now().Add(time.Duration(3000+2500*i) * time.Millisecond)
	}
	for {
		turn := slices.IndexFunc(next, func(t time.Time) bool { return t.Equal(slices.MinFunc(next, time.Time.Compare)) })
		select {
		case <-time.After(time.Until(next[turn])):
		case <-ctx.Done():
			return nil
		}
		if g.settled(r.round) {
			return nil
		}
		err := unhurried(ctx, func(ctx context.Context) error {
			_, err := g.Guess(ctx, r.round, Rivals[turn], inkling(r.secret, known[turn]))
			return err
		})
		if err != nil {
			return err
		}
		if rand.Float64() < .55 {
			known[turn] = min(known[turn]+1, Positions)
		}
		next[turn] = time.Now().Add(time.Duration((9000 + 2500*float64(turn)) * (.6 + .8*rand.Float64()) * float64(time.Millisecond)))
	}
}

// inkling returns a guess that has the first known places right, and most emojis of the
// others.
func inkling(secret Code, known int) Code {
	guess := secret
	var others []string
	for _, e := range Alphabet {
		if !slices.Contains(secret[:], e) {
			others = append(others, e)
		}
	}
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	for i := known; i < Positions; i++ {
		if rand.Float64() > .75-.05*float64(known) {
			guess[i] = others[i]
		}
	}
	rest := guess[known:]
	rand.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return guess
}
