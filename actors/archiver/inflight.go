package archiver

import (
	"context"
	"sync/atomic"
)

// steps lets other goroutines wait for the runs that the archiver has read. In one step it appends a
// run, and reads the next one.
type steps struct {
	// current is closed at the end of the step. It is nil while the archiver has no run.
	current atomic.Pointer[chan struct{}]
}

// next ends the current step, if there is one, and begins another.
func (s *steps) next() { s.replace(new(make(chan struct{}))) }

// stop ends the current step.
func (s *steps) stop() { s.replace(nil) }

func (s *steps) replace(step *chan struct{}) {
	if ended := s.current.Swap(step); ended != nil {
		close(*ended)
	}
}

// WaitForRunsInFlight returns once each record that the archiver had read from Redis before the call is
// archived or given up. After a loss of Redis, such a record can be missing from both for a moment.
func (a *Archiver) WaitForRunsInFlight(ctx context.Context) error {
	for range 2 { // the run that this step reads is appended in the next one
		step := a.steps.current.Load()
		if step == nil {
			return nil
		}
		select {
		case <-*step:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
