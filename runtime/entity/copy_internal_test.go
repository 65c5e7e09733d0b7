package entity

import (
	"fmt"
	"io"
	"math/big"
	"net/netip"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestCopySharesNothingMutable(t *testing.T) {
	t.Parallel()
	type unit struct{ health int }
	type embedded struct{ list []int }
	type state struct {
		embedded
		scalars map[string]int
		structs map[string]unit
		fast    Map[int, unit]
		deep    Map[int, []int]
		array   [1]*unit
		nested  [][]int
		boxed   any
		number  *big.Int
		empty   []int
		none    Map[int, int]
	}
	build := func() *state {
		return &state{
			embedded: embedded{[]int{1}}, scalars: map[string]int{"a": 1}, structs: map[string]unit{"a": {1}},
			fast: Map[int, unit]{0: {1}}, deep: Map[int, []int]{0: {1}}, array: [1]*unit{{1}}, nested: [][]int{{1}},
			boxed: embedded{[]int{1}}, number: big.NewInt(7), empty: []int{}, none: nil,
		}
	}
	original := build()
	c := mustCopy(original)
	if !reflect.DeepEqual(c, original) {
		t.Fatalf("the copy is %+v", c)
	}
	c.list[0]++
	clear(c.scalars)
	clear(c.structs)
	clear(c.fast)
	c.deep[0][0]++
	c.array[0].health++
	c.nested[0][0]++
	c.boxed.(embedded).list[0]++
	c.number.SetInt64(8)
	if !reflect.DeepEqual(original, build()) {
		t.Errorf("the original has changed to %+v", original)
	}
}

func TestCopyKeepsEqualReferencesEqual(t *testing.T) {
	t.Parallel()
	type player struct{ next *player }
	type state struct {
		current      *player
		seated       map[*player]bool
		scores, same Map[string, int]
		hand, shown  []int
	}
	ada, scores, hand := &player{}, Map[string, int]{}, make([]int, 1, 4)
	ada.next = ada
	c := mustCopy(&state{ada, map[*player]bool{ada: true}, scores, scores, hand, hand})
	if c.current == ada || c.current.next != c.current || !c.seated[c.current] {
		t.Errorf("the pointers of the copy are %+v", c)
	}
	c.scores["ada"] = 1
	c.hand = append(c.hand, 2) // stays in the shared array, as in the original
	c.hand[0] = 1
	if c.same["ada"] != 1 || c.shown[0] != 1 {
		t.Errorf("the collections of the copy are %+v", c)
	}
}

func TestCopyPreservesValuesThatAreComparedByAddress(t *testing.T) {
	t.Parallel()
	type state struct {
		at      time.Time
		address netip.Addr
		err     error
		boxed   any
		typ     reflect.Type
	}
	original := state{time.Now(), netip.MustParseAddr("fe80::1%eth0"), io.EOF, io.EOF, reflect.TypeFor[int]()}
	if copied := *mustCopy(&original); copied != original {
		t.Errorf("the copy is %+v", copied)
	}
}

func TestCopyRejectsWhatItCannotPreserve(t *testing.T) {
	t.Parallel()
	type state struct {
		white      int
		deck, hand []int
		other      any
		atomic     atomic.Pointer[int]
	}
	for name, c := range map[string]struct {
		apply func(*state)
		want  string
	}{
		"a pointer to an element": {func(s *state) { s.other = &s.deck[1] }, "a []int and a *int overlap"},
		"a pointer to a field":    {func(s *state) { s.other = &s.white }, "overlap"},
		"a pointer to the state":  {func(s *state) { s.other = s }, "overlap"},
		"overlapping slices":      {func(s *state) { s.hand = s.deck[:1] }, "overlap"},
		"overlapping capacity":    {func(s *state) { s.hand, s.deck = s.deck[:1], s.deck[1:] }, "overlap"},
		"a channel":               {func(s *state) { s.other = make(chan int) }, "type chan int"},
		"an unsafe pointer":       {func(s *state) { s.atomic.Store(new(1)) }, "type unsafe.Pointer"},
		"adjacent slices":         {func(s *state) { s.hand, s.deck = s.deck[:1:1], s.deck[1:] }, "<nil>"},
		"values without memory":   {func(s *state) { s.other = []any{&struct{}{}, &[0]int{}, s.deck[3:]} }, "<nil>"},
	} {
		s := &state{deck: []int{1, 2, 3}}
		c.apply(s)
		if _, err := deepCopy(s); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: the error is %v, want %q", name, err, c.want)
		}
	}
}

func BenchmarkCopy(b *testing.B) {
	type unit struct{ X, Y, Health int }
	units := Map[int, unit]{}
	for i := range 10_000 {
		units[i] = unit{}
	}
	for name, state := range map[string]any{"Map": units, "map": map[int]unit(units), "small": []int{1}} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				mustCopy(&state)
			}
		})
	}
}
