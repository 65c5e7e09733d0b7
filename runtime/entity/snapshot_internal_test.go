package entity

import (
	"testing"
	"time"
)

func TestSnapshotRejectsAliasedState(t *testing.T) {
	t.Parallel()
	type player struct{ Score int }
	type game struct {
		Players, Winners []player
		Current          *player
		ByName, Ranks    map[string]*player
		Marks            []*struct{}
		Times            []time.Time
	}
	players, ada := []player{{1}, {2}, {3}}, &player{4}
	byName := map[string]*player{"ada": nil}
	now := time.Unix(1, 0).UTC()
	for name, c := range map[string]struct {
		state  game
		stored bool
	}{
		"separate parts":         {game{Players: players[:2], Winners: players[2:], Current: ada, ByName: byName}, true},
		"parts without memory":   {game{Players: players[:0], Winners: players, Marks: []*struct{}{{}, {}}, Times: []time.Time{now, now}}, true},
		"a pointer into a slice": {game{Players: players, Current: &players[1]}, false},
		"a pointer in a map":     {game{Current: ada, ByName: map[string]*player{"ada": ada}}, false},
		"slices that overlap":    {game{Players: players, Winners: players[2:]}, false},
		"one map in two fields":  {game{ByName: byName, Ranks: byName}, false},
	} {
		if _, err := encodeSnapshot(version[game]{state: &c.state}, "1"); (err == nil) != c.stored {
			t.Errorf("%s: the error is %v", name, err)
		}
	}
}
