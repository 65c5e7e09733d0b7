package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// schedule is the order of the faults of one seed. It depends only on the seed, the options and the setup.
type schedule struct {
	// due are the faults that the seed has to cause, however long that takes. They come first.
	due []fault
	// The other faults are drawn from decks, so that no fault recurs before the rest of its
	// deck has been used.
	common, targeted, slowWrites, companions deck
	drawn                                    int
}

// deck returns its faults in random order, and reshuffles them when all have been drawn.
type deck struct {
	all, left []fault
	random    *rand.Rand
}

func (d *deck) draw() fault {
	if len(d.left) == 0 {
		d.left = shuffled(d.all, d.random)
	}
	f := d.left[0]
	d.left = d.left[1:]
	return f
}

func shuffled(list []fault, random *rand.Rand) []fault {
	list = slices.Clone(list)
	random.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list
}

// scheduleOf returns the schedule of a seed. machine has no plan.
func (o options) scheduleOf(seed uint64, machine setup) (*schedule, error) {
	random := rand.New(rand.NewPCG(seed, 1))
	machine.plan = o.planOf(seed)
	s := &schedule{
		common:     deck{all: o.possible(faults, machine), random: random},
		targeted:   deck{all: o.possible(targetedFaults, machine), random: random},
		slowWrites: deck{all: o.possible(slowWriteFaults, machine), random: random},
		companions: deck{all: o.possible(companionFaults, machine), random: random},
	}
	if o.allFaults {
		s.due = shuffled(o.deal(machine)[seed], random)
	} else if long := o.possible(outages, machine); len(long) > 0 && (o.long() || o.fault != "") {
		s.common.left = shuffled(append(slices.Clone(s.common.all), long[random.IntN(len(long))]), random)
	}
	if s.isEmpty() {
		s.common.all = o.possible(outages, machine)
	}
	if s.isEmpty() {
		return nil, fmt.Errorf("--fault %q names no fault that is possible here (%s); see faults.go, or use another seed", o.fault, machine.plan)
	}
	return s, nil
}

func (s *schedule) next() fault {
	if len(s.due) > 0 {
		f := s.due[0]
		s.due = s.due[1:]
		return f
	}
	turns := []*deck{&s.common, &s.targeted, &s.slowWrites, &s.common, &s.common, &s.targeted, &s.common, &s.slowWrites, &s.common}
	turns = slices.DeleteFunc(turns, func(d *deck) bool { return len(d.all) == 0 })
	turn := turns[s.drawn%len(turns)]
	s.drawn++
	return turn.draw()
}

func (s *schedule) isEmpty() bool {
	return len(s.common.all)+len(s.targeted.all)+len(s.slowWrites.all) == 0
}

// companionOf chooses a second fault for two of three faults of Redis.
func (s *schedule) companionOf(f fault) (companion fault, ok bool) {
	hitsRedis := slices.ContainsFunc(slices.Concat(redisFaults, slowWriteFaults), func(other fault) bool { return other.name == f.name })
	if !hitsRedis || len(s.companions.all) == 0 {
		return fault{}, false
	}
	alone := s.companions.random.IntN(3) == 0
	if alone {
		return fault{}, false
	}
	return s.companions.draw(), true
}

// possible returns the faults that a setup allows and --fault selects.
func (o options) possible(list []fault, in setup) []fault {
	return slices.DeleteFunc(slices.Clone(list), func(f fault) bool {
		selected := slices.ContainsFunc(strings.Split(o.fault, ","), func(text string) bool { return strings.Contains(f.name, text) })
		return !selected || f.needs != nil && !f.needs(in)
	})
}

// allKinds returns every kind of fault, the slow ones first.
func allKinds() []fault { return slices.Concat(outages, slowWriteFaults, targetedFaults, faults) }

// deal assigns each kind of fault to the seed with the fewest faults among those whose plan
// supports it.
func (o options) deal(machine setup) map[uint64][]fault {
	shares := map[uint64][]fault{}
	for _, f := range allKinds() {
		var able []uint64
		for seed := o.seed; seed < o.seed+o.seeds; seed++ {
			machine.plan = o.planOf(seed)
			if len(o.possible([]fault{f}, machine)) > 0 {
				able = append(able, seed)
			}
		}
		if len(able) > 0 {
			seed := slices.MinFunc(able, func(a, b uint64) int { return len(shares[a]) - len(shares[b]) })
			shares[seed] = append(shares[seed], f)
		}
	}
	return shares
}
