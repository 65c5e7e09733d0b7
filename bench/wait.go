package main

import (
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog/internal/supervise"
)

// timeout is how long a measurement waits for a condition.
const timeout = 2 * time.Minute

// until polls a condition until it holds. The error names the condition.
func until(ctx context.Context, what string, so func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		ok, err := so()
		if err != nil {
			return fmt.Errorf("waiting until %s: %w", what, err)
		}
		if ok {
			return nil
		}
		if err := supervise.Wait(ctx, 500*time.Microsecond); err != nil {
			return fmt.Errorf("waiting until %s: %w", what, err)
		}
	}
}
