package supervise

import (
	"context"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog/notice"
)

// Node is the condition of one component at one moment.
type Node struct {
	// Path is the name of the component.
	Path string
	// State is the current state, and Since the moment it was entered.
	State notice.State
	Since time.Time
	// Restarts counts all restarts.
	Restarts int
	// Err is the last error: the reason why it is Degraded or Failed, or was restarted last.
	Err error
	// Depth is the length of the component's queue.
	Depth int
}

// Tree returns all actors but the parents, which have no state, in the order of their start.
func (s *System) Tree() (nodes []Node) {
	var all []*Component
	s.update(func() { all = s.root.subtree() })
	for _, c := range all {
		if c.spec.New != nil {
			nodes = append(nodes, c.Node())
		}
	}
	return nodes
}

// subtree returns c and all below it. The caller holds System.mu.
func (c *Component) subtree() []*Component {
	all := []*Component{c}
	for _, child := range c.children {
		all = append(all, child.subtree()...)
	}
	return all
}

// Node returns the condition of the actor.
func (c *Component) Node() (n Node) {
	c.system.update(func() { n = c.node })
	if c.spec.Depth != nil {
		n.Depth = c.spec.Depth()
	}
	return n
}

// update changes what s.mu guards.
func (s *System) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// setState enters a state and reports that if it is another one. A nil err leaves the
// last error in place. It does nothing once ctx has ended.
func (c *Component) setState(ctx context.Context, state notice.State, err error) {
	c.reporting.Lock()
	defer c.reporting.Unlock()
	if ctx.Err() != nil {
		return
	}
	var before notice.State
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
	attrs := []any{"component", c.path}
	if err != nil {
		attrs = append(attrs, "error", err, StackAttr(err))
	}
	c.system.log(levelOf(before, state), "component "+state.String(), attrs...)
	c.system.emit(notice.StateChanged{Component: c.path, State: state, Err: err})
}

// levelOf returns the log level of a change of state. A normal start and stop are not shown.
func levelOf(before, state notice.State) slog.Level {
	switch {
	case state == notice.Degraded:
		return slog.LevelWarn
	case state == notice.Failed:
		return slog.LevelError
	case state == notice.Ready && before == notice.Degraded:
		return slog.LevelInfo
	}
	return slog.LevelDebug
}

// log and emit call code of the program. Its panic must not end the supervisor.
func (s *System) log(level slog.Level, msg string, attrs ...any) {
	defer func() { _ = recover() }()
	s.cfg.Logger.Log(context.Background(), level, msg, attrs...)
}

func (s *System) emit(e notice.Notice) {
	if err := Catch(func() error { s.cfg.Observer.Emit(e); return nil }); err != nil {
		s.log(slog.LevelError, "observer panicked", "notice", e, "error", err)
	}
}
