package supervise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
)

// stopGrace is the time that a component has to stop after the deadline has passed. The
// caller does not wait for it, but the component can still flush its data.
const stopGrace = 100 * time.Millisecond

// maxReserve limits the part of a stop's time that is kept for the later steps.
const maxReserve = 5 * time.Second

// Config configures a System. The zero value is valid.
type Config struct {
	// Policy is the restart policy of the components.
	Policy Policy
	// Observer receives evtlog.StateChanged and evtlog.Restarted. nil is none.
	Observer evtlog.Observer
	// Logger receives the same as log lines. nil means slog.Default().
	Logger *slog.Logger
	// Rand returns a random number in [0, 1) for the jitter of restarts, and must be safe
	// for concurrent use. nil means math/rand/v2.
	Rand func() float64
}

func (c Config) withDefaults() Config {
	c.Policy = c.Policy.withDefaults()
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	if c.Rand == nil {
		c.Rand = rand.Float64
	}
	return c
}

// System runs components, each as an actor below one root. All methods are safe for
// concurrent use. It holds no goroutine while nothing runs in it.
type System struct {
	cfg    Config
	logger *slog.Logger
	actors *actor.ActorSystem

	mu sync.Mutex
	// layers are the components of each Start, in order.
	layers   [][]*component
	stopping bool
	// stopped is closed when everything has ended.
	stopped chan struct{}
	// work is the parent of each WorkContext. It is cancelled if a call of Stop gives up.
	work      context.Context
	interrupt context.CancelCauseFunc
}

// NewSystem returns a System without components.
func NewSystem(cfg Config) *System {
	s := &System{cfg: cfg.withDefaults(), stopped: make(chan struct{})}
	s.logger = s.cfg.Logger
	s.work, s.interrupt = context.WithCancelCause(context.Background())
	s.actors = actor.NewActorSystem(
		actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }),
		// The throttle holds a goroutine for one interval after a dead letter.
		actor.WithDeadLetterThrottleInterval(time.Millisecond),
	)
	return s
}

// Start starts components side by side and returns when all of them are ready, or
// done. Components that fail meanwhile are restarted as always.
//
// An error names the component that was not ready. It is a *FailedError if the component has
// failed for good, or the cause of ctx, with the last error of the component. All other
// components continue until Stop. The error is evtlog.ErrStopped if the System was stopped.
// ctx limits the start only.
func (s *System) Start(ctx context.Context, specs ...Spec) error {
	layer, err := s.spawn(specs)
	if err != nil {
		return err
	}
	for _, c := range layer {
		select {
		case <-c.up:
		case <-ctx.Done():
			return s.notReady(c, context.Cause(ctx))
		}
		if n := s.read(c); n.State == evtlog.Failed {
			return n.Err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return fmt.Errorf("supervise: start: %w", evtlog.ErrStopped)
	}
	return nil
}

// spawn starts the actors. It holds the lock that Stop takes, so that no component is
// forgotten.
func (s *System) spawn(specs []Spec) (layer []*component, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := errors.Join(s.cfg.Policy.Check(), s.check(specs)); err != nil {
		return nil, err
	}
	for _, spec := range specs {
		c := &component{system: s, spec: spec.withDefaults(), up: make(chan struct{}), ended: make(chan struct{})}
		c.node = Node{Path: spec.Name, State: evtlog.Stopped, Since: time.Now()}
		c.pid = s.actors.NewLocalPID(spec.Name)
		layer = append(layer, c)
	}
	s.layers = append(s.layers, layer)
	for _, c := range layer {
		props := actor.PropsFromProducer(func() actor.Actor { return c }, actor.WithGuardian(containment{c}))
		if _, err := s.actors.Root.SpawnNamed(props, c.spec.Name); err != nil {
			return nil, fmt.Errorf("supervise: start of %s: %w", c.spec.Name, err)
		}
	}
	return layer, nil
}

func (s *System) check(specs []Spec) error {
	if s.stopping {
		return fmt.Errorf("supervise: start: %w", evtlog.ErrStopped)
	}
	taken := map[string]bool{}
	for _, c := range slices.Concat(s.layers...) {
		taken[c.spec.Name] = true
	}
	for _, spec := range specs {
		if err := spec.validate(); err != nil {
			return err
		}
		if taken[spec.Name] {
			return fmt.Errorf("supervise: start of %s: a component of this name exists; choose another", spec.Name)
		}
		taken[spec.Name] = true
	}
	return nil
}

func (s *System) notReady(c *component, cause error) error {
	if last := s.read(c).Err; last != nil {
		return fmt.Errorf("supervise: start: %s was not ready: %w (its last error: %w)", c.spec.Name, cause, last)
	}
	return fmt.Errorf("supervise: start: %s was not ready: %w", c.spec.Name, cause)
}

// Stop stops all components: those of one Start side by side, and after them those of
// the Start before it. Each has the time until ctx's deadline, less a fifth of it (at most 5 s)
// for the later steps. Without a deadline it has its StopTimeout.
// Stop may be called at any time and any number of times.
//
// It returns when all components have ended. If ctx ends before, it returns a *StopError that
// names the components that are still running, and the stop continues. The error also names
// components that did not end in their time, or ended with an error.
func (s *System) Stop(ctx context.Context) error {
	s.mu.Lock()
	first := !s.stopping
	s.stopping = true
	s.mu.Unlock()
	if first {
		deadline, _ := ctx.Deadline()
		go s.shutdown(deadline)
	}
	select {
	case <-s.stopped:
		return s.stopError(nil)
	case <-ctx.Done():
		s.interrupt(evtlog.ErrStopped)
	}
	select {
	case <-s.stopped:
		return s.stopError(nil)
	default:
		return s.stopError(context.Cause(ctx))
	}
}

// shutdown runs once. Nothing is started any more.
func (s *System) shutdown(deadline time.Time) {
	for _, layer := range slices.Backward(s.layers) {
		for _, c := range layer {
			c.tell(stop{within: stopShare(c.spec.StopTimeout, deadline, time.Now())})
		}
		for _, c := range layer {
			<-c.ended
		}
	}
	for _, c := range slices.Concat(s.layers...) {
		_ = s.actors.Root.StopFuture(c.pid).Wait()
	}
	s.actors.Shutdown()
	close(s.stopped)
}

// stopShare returns how long to wait for a component. A zero deadline is none.
func stopShare(timeout time.Duration, deadline, now time.Time) time.Duration {
	if deadline.IsZero() {
		return timeout
	}
	left := deadline.Sub(now)
	return max(stopGrace, left-min(left/5, maxReserve))
}

// workShare returns the part of a component's time to stop in which its work may still finish.
func workShare(within time.Duration) time.Duration { return within - min(within/10, time.Second) }

// stopError joins the errors of the stop. cause is the reason why the wait ended early, or nil.
func (s *System) stopError(cause error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	late := &StopError{Err: cause}
	for _, layer := range slices.Backward(s.layers) {
		for _, c := range layer {
			switch {
			case c.abandoned, cause != nil && !c.hasEnded():
				late.Components = append(late.Components, c.spec.Name)
			case c.stopErr != nil:
				errs = append(errs, fmt.Errorf("supervise: %s ended with an error while stopping: %w", c.spec.Name, c.stopErr))
			}
		}
	}
	if len(late.Components) > 0 {
		if late.Err == nil {
			late.Err = errAbandoned
		}
		errs = append(errs, late)
	}
	return errors.Join(errs...)
}

// containment is the strategy for a component's actor, which runs no foreign code: a
// panic in it is a defect of this package. It costs that component and nothing else;
// the library would end the process.
type containment struct{ component *component }

// HandleFailure implements actor.SupervisorStrategy.
func (f containment) HandleFailure(_ *actor.ActorSystem, supervisor actor.Supervisor, child *actor.PID, _ *actor.RestartStatistics, reason, _ any) {
	f.component.end(evtlog.Failed, &FailedError{Component: f.component.spec.Name, Err: &PanicError{Value: reason}})
	supervisor.StopChildren(child)
}
