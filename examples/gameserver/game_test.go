package main

import (
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// gameIn runs the game on a data directory, in the test's own process.
func gameIn(t *testing.T, dir string) *game {
	t.Helper()
	rt, err := embedded.Start(wait.Context(t), dir, runtime.Config{})
	must(t, err)
	t.Cleanup(func() { must(t, rt.Stop(wait.Context(t))) })
	g, err := startGame(wait.Context(t), rt, time.Hour)
	must(t, err)
	return g
}

// redeliver makes the group that pays prizes handle all records again.
func redeliver(t *testing.T, g *game) {
	t.Helper()
	_, err := g.log.Group("prizes").Seek(wait.Context(t), evtlog.ID{})
	must(t, err)
	must(t, g.rt.Drain(wait.Context(t)))
}

func wantLeaderboard(t *testing.T, g *game, want ...standing) {
	t.Helper()
	got, err := g.leaderboard(wait.Context(t))
	must(t, err)
	if !slices.Equal(got, want) {
		t.Errorf("the leaderboard is %v, want %v", got, want)
	}
}

func TestEachPrizeIsPaidOnceAndOnlyToAKnownPlayer(t *testing.T) {
	t.Parallel()
	ctx, g := wait.Context(t), gameIn(t, t.TempDir())
	for _, name := range []string{"ada", "bob"} {
		_, err := g.players.Do(ctx, name, player.join)
		must(t, err)
	}
	for i, leader := range []string{"bob", "ada", "bob", "erased"} {
		store(t, g, roundName(i+1), opened{secret, g.rt.Now().Add(-time.Second)}, scored{leader, near, 460, ""})
	}
	must(t, g.rt.Drain(ctx))
	wantLeaderboard(t, g, standing{"bob", 920}, standing{"ada", 460})
	redeliver(t, g)
	wantLeaderboard(t, g, standing{"bob", 920}, standing{"ada", 460})
}
