package supervise

import (
	"context"
	"errors"
)

// Starter starts children of a component on demand, each at most once. It is safe for concurrent use.
type Starter struct {
	parent *Component
	prefix string
	// started contains the names of the running actors. starting is its cancellable lock.
	started  map[string]bool
	starting chan struct{}
}

// NewStarter returns a Starter that prepends prefix to the name of each child.
func NewStarter(parent *Component, prefix string) *Starter {
	return &Starter{parent: parent, prefix: prefix, started: map[string]bool{}, starting: make(chan struct{}, 1)}
}

// Start starts the given actors, skipping those that are already running. If one fails to start, it
// stops the others that this call started.
func (s *Starter) Start(ctx context.Context, specs ...Spec) error {
	select {
	case s.starting <- struct{}{}:
		defer func() { <-s.starting }()
	case <-ctx.Done(): // the holder of the lock may wait for Redis indefinitely
		return context.Cause(ctx)
	}
	var missing []Spec
	for _, spec := range specs {
		spec.Name = s.prefix + spec.Name
		if !s.started[spec.Name] {
			missing = append(missing, spec)
		}
	}
	if children, err := s.parent.Start(ctx, missing...); err != nil {
		return errors.Join(err, Abort(ctx, children...))
	}
	for _, spec := range missing {
		s.started[spec.Name] = true
	}
	return nil
}
