package supervise

import (
	"context"
	"fmt"
	"time"
)

// Spec describes one component.
type Spec struct {
	// Name is the path of the component, such as "stream/cm/feed/publisher". It is
	// unique in its System.
	Name string
	// Run does the work until ctx ends. It calls ready once it can serve; further calls
	// do nothing. It frees everything that it holds before it returns.
	//
	// After ctx has ended, nil and ctx's own error are a clean stop. Before that, nil
	// means that the work is done for good. After an error or a panic, Run is called
	// again after a pause; see Terminal and Policy.MaxRestarts for the exceptions.
	Run func(ctx context.Context, ready func()) error
	// StopTimeout is how long a stop without a deadline waits for Run to return. After that the
	// stop continues without it, and its error names the component. Zero means 10 s.
	StopTimeout time.Duration
	// Depth returns the length of the component's queue, for Tree. It may be called at any
	// time, from any goroutine. nil means that the component has no queue.
	Depth func() int
}

func (s Spec) withDefaults() Spec {
	s.StopTimeout = orDefault(s.StopTimeout, DefaultStopTimeout)
	return s
}

func (s Spec) validate() error {
	switch {
	case s.Name == "":
		return fmt.Errorf("supervise: Spec.Name is empty: name the component, such as stream/cm/feed/publisher")
	case s.Run == nil:
		return fmt.Errorf("supervise: Spec.Run of %s is nil: it must do the work", s.Name)
	case s.StopTimeout < 0:
		return fmt.Errorf("supervise: Spec.StopTimeout of %s is %s: it must not be negative; 0 means %s", s.Name, s.StopTimeout, DefaultStopTimeout)
	}
	return nil
}

type (
	reportKey struct{}
	workKey   struct{}
)

// WorkContext returns a context for work that a stop should let finish. It ends shortly before
// the component's time to stop is over, so that Run can still clean up. ctx must be the context of
// Run, or derived from it; any other context is returned as it is.
func WorkContext(ctx context.Context) context.Context {
	if work, ok := ctx.Value(workKey{}).(context.Context); ok {
		return work
	}
	return ctx
}

// Report tells the supervisor how a component is doing while it runs. An error makes it
// Degraded, such as a lost connection that Run is working to replace; nil makes it Ready
// again. Repeating a condition has no effect. ctx must be the context of Run, or derived from
// it; with any other context Report does nothing.
func Report(ctx context.Context, err error) {
	if f, ok := ctx.Value(reportKey{}).(func(error)); ok {
		f(err)
	}
}
