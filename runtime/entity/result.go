package entity

import (
	"fmt"

	"github.com/evtlog/evtlog"
)

// Result is the outcome of a successful command. ID and State describe the point directly after the
// command's own events, even if other commands were written in the same append. If the command
// wrote no events, they describe the key's current state.
//
// For a duplicate of DoOnce, Events and ID are those of the original call, but State is the key's
// current state, which may include later events.
type Result[S, E any] struct {
	// Events are the events that the command has written. A duplicate of DoFor has none.
	Events []E
	// ID identifies the last record of Events, or else of the key. It is zero if the key has no records.
	// Pass ID to Follow to receive subsequent events.
	ID evtlog.ID
	// Duplicate is true if an earlier call has already written the events of this request or effect.
	Duplicate bool

	// The state is base with records applied. Building the state on demand lets the commands of an
	// append share one base, which is never modified.
	cfg     *Config[S, E]
	base    *S
	records []evtlog.Record
}

// State returns the key's state as of r.ID, the current state if r is a duplicate, or the zero S if the
// call failed. Each call builds a new copy, which the caller may modify. State performs no I/O, but calls
// Config.Apply if later commands were written in the same append.
func (r Result[S, E]) State() S {
	if r.base == nil {
		var none S
		return none
	}
	state, _ := deepCopy(r.base) // if there are records to apply, the draft has copied base without an error
	for _, record := range r.records {
		event, err := r.cfg.unmarshal(record)
		if err != nil { // the same record was decoded before it was appended
			panic(fmt.Errorf("cannot decode an event a second time: %w; make its decoder deterministic", err))
		}
		r.cfg.Apply(state, event)
	}
	return *state
}
