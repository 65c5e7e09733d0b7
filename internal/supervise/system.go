package supervise

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"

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

// NewSystem returns a System that has only its root. cfg.Policy must pass [Policy.Check].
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
