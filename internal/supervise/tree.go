package supervise

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
)

// Node is the condition of one component at one moment.
type Node struct {
	// Path is the name of the component.
	Path string
	// State is the current state, and Since the moment it was entered.
	State evtlog.State
	Since time.Time
	// Restarts counts all restarts.
	Restarts int
	// Err is the last error: the reason why it is Degraded or Failed, or was restarted last.
	Err error
	// Depth is the length of the component's queue.
	Depth int
}

// Tree returns every component in start order. After Stop it shows how everything
// ended.
func (s *System) Tree() []Node {
	s.mu.Lock()
	all := slices.Concat(s.layers...)
	s.mu.Unlock()
	nodes := make([]Node, len(all))
	for i, c := range all {
		nodes[i] = s.read(c)
		if c.spec.Depth != nil {
			nodes[i].Depth = c.spec.Depth()
		}
	}
	return nodes
}

func (s *System) read(c *component) Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	return c.node
}

// update changes what s.mu guards.
func (s *System) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// setState enters a state and reports that if it is another one. A nil err leaves the
// last error in place.
func (c *component) setState(state evtlog.State, err error) {
	var before evtlog.State
	c.system.update(func() {
		if before = c.node.State; before != state {
			c.node.State, c.node.Since = state, time.Now()
		}
		if err != nil {
			c.node.Err = err
		}
	})
	if before == state {
		return
	}
	attrs := []any{"component", c.spec.Name}
	if err != nil {
		attrs = append(attrs, "error", err, StackAttr(err))
	}
	c.system.logger.Log(context.Background(), levelOf(before, state), "component "+state.String(), attrs...)
	c.system.emit(evtlog.StateChanged{Component: c.spec.Name, State: state, Err: err})
}

// levelOf returns the log level of a change of state. A normal start and stop are not shown.
func levelOf(before, state evtlog.State) slog.Level {
	switch {
	case state == evtlog.Degraded:
		return slog.LevelWarn
	case state == evtlog.Failed:
		return slog.LevelError
	case state == evtlog.Ready && before == evtlog.Degraded:
		return slog.LevelInfo
	}
	return slog.LevelDebug
}

// emit calls the observer. A panic of it must not end the component that reports.
func (s *System) emit(e evtlog.Event) {
	defer func() {
		if v := recover(); v != nil {
			s.logger.Error("observer panicked", "event", e, "panic", v)
		}
	}()
	s.cfg.Observer.Emit(e)
}
