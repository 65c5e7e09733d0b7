package supervise

import (
	"cmp"
	"context"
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
	// Observer receives notice.StateChanged and notice.Restarted. nil is none.
	Observer notice.Observer
	// Logger receives the same as log lines. nil means slog.Default().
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
	// Late messages are normal. The subscriber that logs them would start a goroutine.
	s.actors.EventStream = eventstream.NewEventStream()
	s.root = newComponent(s, nil, Spec{})
	s.root.spawn(s.actors.Root)
	return s
}

// Root returns the parent of all actors.
func (s *System) Root() *Component { return s.root }

// Start is [Component.Start] of the root.
func (s *System) Start(ctx context.Context, specs ...Spec) error {
	_, err := s.root.Start(ctx, specs...)
	return err
}

// Stop is [Component.Stop] of the root. The actors stay in [System.Tree].
func (s *System) Stop(ctx context.Context) error { return s.root.Stop(ctx) }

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
		before = c.node.State
		if before != state {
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
