package exclusive

import (
	"context"
	"errors"
	"testing"
)

// idleStream notices its fault only when it is checked.
type idleStream struct{ fault, noticed error }

func (s *idleStream) CheckWatermark(context.Context) error {
	s.noticed = s.fault
	return nil
}

func (s *idleStream) SecondRedisErr() error { return s.noticed }

func TestFaultIsFoundInItsTurnAndStaysReported(t *testing.T) {
	fault := errors.New("a second Redis")
	streams := []Stream{&idleStream{}, &idleStream{fault: fault}, &idleStream{}}
	for turn, want := range []error{nil, fault, fault, fault} {
		if err := check(t.Context(), streams, turn); !errors.Is(err, want) {
			t.Errorf("turn %d: %v, want %v", turn, err, want)
		}
	}
}
