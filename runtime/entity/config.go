package entity

import (
	"cmp"
	"fmt"
	"reflect"
	"time"

	"github.com/evtlog/evtlog"
)

const (
	defaultIdle      = 10 * time.Minute
	defaultMaxActive = 10_000
)

// Config describes entities with the state S and the events E. The zero value of each field but
// Apply is its default.
type Config[S, E any] struct {
	// Apply changes a state by one event. A key begins with the zero S. Apply must use nothing but its
	// arguments, because each rebuild calls it again: put times and random numbers into the events.
	Apply func(*S, E)
	// Types names the types of the events. It is required if E is an interface. Without it, each
	// event is an E, and its record has no type. A record that [evtlog.Typed] would reject fails its key.
	Types evtlog.Types[E]
	// Clone returns a copy that shares nothing with its argument. It is required if S has a map, a
	// slice, a pointer or an interface.
	Clone func(S) S
	// Snapshot turns snapshots on, and is the version of Apply, such as "1". Change it whenever the same
	// events would give another state. A change of the type S needs no new version.
	//
	// A snapshot is the JSON of a state, of at most 1 MiB. It is stored in Redis after every 1,000
	// events of a key, so that a rebuild reads only the later ones. All fields of S must be exported.
	Snapshot string
	// Idle is how long an unused entity stays in memory. The default is 10 minutes.
	Idle time.Duration
	// MaxActive is how many entities are in memory at most. A further key takes the place of the longest
	// unused one. If all have calls, its call fails with [evtlog.ErrOverloaded]. The default is 10,000.
	MaxActive int
}

// check returns a [*evtlog.ConfigError] or nil. state is the shape of S.
func (c Config[S, E]) check(state shape) error {
	switch {
	case c.Apply == nil:
		return &evtlog.ConfigError{Field: "Apply", Reason: "it is nil", Hint: "give the function that changes a state by an event"}
	case c.Types == nil && reflect.TypeFor[E]().Kind() == reflect.Interface:
		return &evtlog.ConfigError{Field: "Types", Reason: "it is nil, and the events are an interface", Hint: "name each type of event"}
	case c.Clone == nil && state.shared != "":
		return &evtlog.ConfigError{Field: "Clone", Reason: "it is nil, and copies of the state would share " + state.shared, Hint: "give a function that copies that too"}
	case c.Snapshot != "" && state.lost != "":
		return &evtlog.ConfigError{Field: "Snapshot", Value: c.Snapshot, Reason: "JSON would lose " + state.lost, Hint: "use exported fields of concrete types, or add MarshalJSON and UnmarshalJSON"}
	case c.Idle < 0:
		return &evtlog.ConfigError{Field: "Idle", Value: c.Idle.String(), Reason: "it must not be negative"}
	case c.MaxActive < 0:
		return &evtlog.ConfigError{Field: "MaxActive", Value: fmt.Sprint(c.MaxActive), Reason: "it must not be negative"}
	case c.Types != nil:
		return c.Types.Check()
	}
	return nil
}

func (c Config[S, E]) withDefaults() Config[S, E] {
	c.Idle = cmp.Or(c.Idle, defaultIdle)
	c.MaxActive = cmp.Or(c.MaxActive, defaultMaxActive)
	if c.Clone == nil {
		c.Clone = func(state S) S { return state }
	}
	return c
}
