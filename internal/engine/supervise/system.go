package supervise

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/eventstream"

	"github.com/evtlog/evtlog/notice"
)

// Config configures a System. The zero value is valid.
type Config struct {
	// Policy is the restart policy of the components.
	Policy Policy
	// Observer, if set, receives [notice.StateChanged] and [notice.Restarted].
	Observer notice.Observer
	// Logger logs state changes and restarts. nil means slog.Default().
	Logger *slog.Logger
	// Rand returns a random number in [0, 1) for the jitter of restarts, and must be safe
	// for concurrent use. nil means math/rand/v2.
	Rand func() float64
}

func (c Config) withDefaults() Config {
	c.Policy = c.Policy.withDefaults()
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Rand == nil {
		c.Rand = rand.Float64
	}
	return c
}

// System is a tree of actors. It is safe for concurrent use, and holds no goroutine while its
// actors have no messages. Two Systems can live in one process.
type System struct {
	cfg    Config
	actors *actor.ActorSystem
	root   *Component
	mu     sync.Mutex // guards the tree
}

// NewSystem returns a System that has only its root.
func NewSystem(cfg Config) *System {
	s := &System{cfg: cfg.withDefaults(), actors: actor.NewActorSystem(
		actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }),
	)}
	// Messages to stopped actors are expected. Replacing the event stream removes protoactor's
	// subscriber that logs them, which would leave a goroutine running.
	s.actors.EventStream = eventstream.NewEventStream()
	s.root = newComponent(s, nil, Spec{})
	s.root.spawn(s.actors.Root)
	return s
}

// Root returns the parent of all actors.
func (s *System) Root() *Component { return s.root }

// Start starts children of the root, as described at [Component.Start].
func (s *System) Start(ctx context.Context, specs ...Spec) error {
	_, err := s.root.Start(ctx, specs...)
	return err
}

// Stop stops all actors, as described at [Component.Stop]. They remain visible in [System.Tree].
func (s *System) Stop(ctx context.Context) error { return s.root.Stop(ctx) }

// Node is a snapshot of one component's health.
type Node struct {
	// Path is the name of the component.
	Path string
	// State is the current state, and Since the moment it was entered.
	State notice.State
	Since time.Time
	// Restarts counts all restarts.
	Restarts int
	// Err is the component's most recent error. It remains set after the component recovers.
	Err error
	// Depth is the length of the component's queue.
	Depth int
}

// Tree returns the health of all actors, depth first and in the order in which siblings were
// started. Components that only supervise are omitted.
func (s *System) Tree() (nodes []Node) {
	// The list and the states are read under one lock. Otherwise a task that has just left the tree
	// could be listed as stopped.
	var listed []*Component
	s.withLock(func() {
		for _, c := range s.root.subtree() {
			if c.spec.New != nil && c.hasState {
				listed = append(listed, c)
				nodes = append(nodes, c.node)
			}
		}
	})
	for i, c := range listed {
		nodes[i].Depth = c.depth()
	}
	return nodes
}

// subtree returns c and its descendants. The caller must hold System.mu.
func (c *Component) subtree() []*Component {
	all := []*Component{c}
	for _, child := range c.children {
		all = append(all, child.subtree()...)
	}
	return all
}

// Node returns the actor's current health.
func (c *Component) Node() (n Node) {
	c.system.withLock(func() { n = c.node })
	n.Depth = c.depth()
	return n
}

// depth calls the actor's own code, so the caller must not hold System.mu.
func (c *Component) depth() int {
	if c.spec.Depth == nil {
		return 0
	}
	return c.spec.Depth()
}

func (s *System) withLock(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// setState stores the actor's state, and logs and emits it if it has changed. A nil err keeps the
// previous error. setState does nothing once ctx has ended, so that an old incarnation cannot
// overwrite the state.
func (c *Component) setState(ctx context.Context, state notice.State, err error) {
	c.reporting.Lock()
	defer c.reporting.Unlock()
	if ctx.Err() != nil {
		return
	}
	var before notice.State
	c.system.withLock(func() {
		before = c.node.State
		c.hasState = true
		if before != state {
			c.node.State, c.node.Since = state, time.Now()
		}
		if err != nil {
			c.node.Err = err
		}
	})
	changed := before != state
	level := c.logged.next(state, err)
	if changed || level > slog.LevelDebug {
		attrs := []any{"component", c.path}
		if err != nil {
			attrs = append(attrs, "err", err, StackAttr(err))
		}
		c.system.log(level, "component "+state.String(), attrs...)
	}
	if changed {
		c.system.emit(notice.StateChanged{Component: c.path, State: state, Err: err})
	}
}

// logLevels chooses the log levels of one component's states, so that a fault and its end are each
// logged once. Normal starts, stops and recoveries are logged at debug level.
type logLevels struct {
	// faulty is true from a fault until the component is ready again. faultState is that fault's state.
	faulty     bool
	faultState notice.State
}

func (l *logLevels) next(state notice.State, err error) slog.Level {
	switch {
	case l.faulty && state == l.faultState:
	case state == notice.Failed:
		*l = logLevels{faulty: true, faultState: state}
		return slog.LevelError
	case state == notice.Degraded, errors.As(err, new(*BlockedRecoveryError)):
		*l = logLevels{faulty: true, faultState: state}
		return slog.LevelWarn
	case state == notice.Ready && l.faulty:
		*l = logLevels{}
		return slog.LevelInfo
	}
	return slog.LevelDebug
}

// log recovers from panics, as emit does, so that a user's logger cannot crash the supervisor.
func (s *System) log(level slog.Level, msg string, attrs ...any) {
	defer func() { _ = recover() }()
	s.cfg.Logger.Log(context.Background(), level, msg, attrs...)
}

func (s *System) emit(e notice.Notice) {
	if err := Catch(func() error { s.cfg.Observer.Emit(e); return nil }); err != nil {
		s.log(slog.LevelError, "observer panicked", "notice", e, "err", err)
	}
}
