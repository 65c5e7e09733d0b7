package entity

import (
	"fmt"
	"reflect"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// replayCheck detects an Apply function whose result would change with a restart. It applies each event to a second
// state that, as in a replay, is never copied. The check runs only under package evtlogtest.
type replayCheck[S any] struct {
	// state is nil until the first append.
	state *S
	// last is the ID of the last record that was applied to state.
	last evtlog.ID
	// failed prevents further reports of the same difference.
	failed bool
}

// checkReplay reports if next, the state after the appended records, differs from its replay. Call checkReplay
// before the records are included in h.
func (h *history[S, E]) checkReplay(next *S, records []evtlog.Record) {
	report := h.log.ReplayCheck()
	if report == nil || h.replayed.failed {
		return
	}
	if err := supervise.Catch(func() error { return h.compareWithReplay(next, records) }); err != nil {
		h.replayed.failed = true
		report(fmt.Errorf("entity %q of %s would have another state after a restart: %w", h.key, h.log.Name(), err))
	}
}

func (h *history[S, E]) compareWithReplay(next *S, records []evtlog.Record) error {
	check := &h.replayed
	if check.state == nil || check.last != h.last { // the entity has just read its state from the log
		check.state = mustCopy(h.state)
	}
	for _, record := range records {
		event, err := h.cfg.unmarshal(record)
		if err != nil {
			return err
		}
		h.cfg.Apply(check.state, event)
		check.last = record.ID
	}
	c := comparer{states: true, visited: map[[2]reference]bool{}}
	if path, differs := c.difference(reflect.ValueOf(next), reflect.ValueOf(check.state)); differs {
		return fmt.Errorf("%s%s differs in a replay; let Apply depend only on the state and the event, and store no pointer to a global variable", reflect.TypeFor[S](), path)
	}
	return nil
}
