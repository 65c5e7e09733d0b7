// Package wait lets tests wait for a condition instead of sleeping for a fixed time.
package wait

import (
	"context"
	"testing"
	"time"
)

// Timeout ends every wait. It is long enough for a busy machine, so only a failing test reaches it.
const Timeout = 90 * time.Second

// For polls done until it returns true. After [Timeout] it fails the test with "timed out waiting for <what>".
// It also works in a bubble of [testing/synctest].
func For(t testing.TB, what string, done func() bool) {
	t.Helper()
	start := time.Now()
	for !done() {
		waited := time.Since(start)
		if waited > Timeout {
			t.Fatalf("timed out waiting for %s", what)
		}
		time.Sleep(min(time.Millisecond+waited/8, 100*time.Millisecond))
	}
}

// Receive returns the next value of c, or the zero value if c is closed. It fails the test like [For].
func Receive[T any](t testing.TB, what string, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(Timeout):
		t.Fatalf("timed out waiting for %s", what)
	}
	return value
}

// Pace lets d pass. It sets the pace of a load, or the length of a fault or of a handler's work.
// It is never a way to wait for a result: the test has to be right for any d.
func Pace(d time.Duration) { time.Sleep(d) }

// Context returns a context for a call that blocks. It ends after [Timeout].
// Unlike [testing.T.Context], it can be made and used in a cleanup function.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	t.Cleanup(cancel)
	return ctx
}

// Lifetime returns a context for a server that runs during many waits of a test. It ends after five times [Timeout].
func Lifetime(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 5*Timeout)
	t.Cleanup(cancel)
	return ctx
}
