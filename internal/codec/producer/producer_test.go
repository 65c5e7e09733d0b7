package producer

import "testing"

func TestDecide(t *testing.T) {
	recent := State{Next: &Position{Epoch: 2, Seq: 5}, Recent: true}
	old := State{Next: recent.Next}
	halfway := State{Next: &Position{Epoch: 2, Seq: 5, Part: 1}, Recent: true}
	for name, c := range map[string]struct {
		state   State
		at      Position
		verdict Verdict
		missing uint64
	}{
		"a new producer":              {State{}, Position{Epoch: 7}, Accept, 0},
		"the next batch":              {recent, Position{2, 5, 0}, Accept, 0},
		"the next batch, much later":  {old, Position{2, 5, 0}, Accept, 0},
		"a new epoch":                 {recent, Position{Epoch: 3}, Accept, 0},
		"the rest of a batch":         {halfway, Position{2, 5, 1}, Accept, 0},
		"a used number":               {recent, Position{2, 4, 0}, Behind, 0},
		"an earlier epoch":            {old, Position{1, 9, 0}, Behind, 0},
		"an early batch":              {recent, Position{2, 8, 0}, Gap, 5},
		"an early batch of an epoch":  {recent, Position{3, 2, 0}, Gap, 0},
		"behind an incomplete batch":  {halfway, Position{2, 6, 0}, Gap, 5},
		"an unknown producer":         {State{}, Position{2, 8, 0}, Unsure, 7},
		"a state that may lack parts": {old, Position{2, 8, 0}, Unsure, 7},
	} {
		if verdict, missing := Decide(c.state, c.at); verdict != c.verdict || missing != c.missing {
			t.Errorf("%s: verdict %d and batch %d, want %d and %d", name, verdict, missing, c.verdict, c.missing)
		}
	}
}
