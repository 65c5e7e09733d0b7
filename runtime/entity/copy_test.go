package entity_test

import (
	"testing"

	"github.com/evtlog/evtlog/runtime/entity"
)

func TestRetriedRequestDoesNotChangeAMapInTheState(t *testing.T) {
	t.Parallel()
	type cart struct{ items map[string]int }
	carts, _ := startAlone(t, entity.Config[cart, string]{Apply: func(c *cart, item string) {
		if c.items == nil {
			c.items = map[string]int{}
		}
		c.items[item]++
	}})
	for _, request := range []string{"r1", "r2", "r2", "r2", "r2"} {
		_, err := carts.DoOnce(t.Context(), "ada", request, func(cart) ([]string, error) { return []string{"tea"}, nil })
		check(t, err)
	}
	c, _, err := carts.State(t.Context(), "ada")
	check(t, err)
	if c.items["tea"] != 2 {
		t.Errorf("the cart contains %v", c.items)
	}
}

func TestPointerIntoTheStateFailsTheNextCommand(t *testing.T) {
	t.Parallel()
	type game struct {
		White int
		Turn  *int
	}
	games, _ := startAlone(t, entity.Config[game, int]{Apply: func(g *game, points int) {
		if g.Turn == nil {
			g.Turn = &g.White
		}
		*g.Turn += points
	}})
	score := func(game) ([]int, error) { return []int{1}, nil }
	result, err := games.Do(t.Context(), "g", score)
	check(t, err)
	if g := result.State(); g.White != 1 {
		t.Errorf("the state is %+v", g)
	}
	for range 2 { // the second command finds a rebuilt state
		_, err = games.Do(t.Context(), "g", score)
		wantErrorContaining(t, err, "store an index instead")
	}
}
