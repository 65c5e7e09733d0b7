package main

import (
	"cmp"
	"context"
	"slices"
)

const leaderboardSize = 5

// winnings is a view of all players' events. It maps each winner to the coins won so far.
type winnings map[string]int

func (w *winnings) apply(player string, e playerEvent) {
	if *w == nil {
		*w = winnings{}
	}
	if prize, ok := e.(won); ok {
		(*w)[player] += prize.Coins
	}
}

// standing is one row of the leaderboard.
type standing struct {
	Player string `json:"player"`
	Coins  int    `json:"coins"`
}

// top returns the n players with the most coins. Ties are ordered by name.
func (w winnings) top(n int) []standing {
	rows := []standing{}
	for player, coins := range w {
		rows = append(rows, standing{Player: player, Coins: coins})
	}
	slices.SortFunc(rows, func(a, b standing) int {
		return cmp.Or(cmp.Compare(b.Coins, a.Coins), cmp.Compare(a.Player, b.Player))
	})
	return rows[:min(n, len(rows))]
}

func (g *game) leaderboard(ctx context.Context) (rows []standing, err error) {
	err = g.winnings.Read(ctx, func(w winnings) { rows = w.top(leaderboardSize) })
	return rows, err
}
