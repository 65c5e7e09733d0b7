package supervise

import (
	"context"
	"math/rand/v2"
	"time"
)

// ReconnectDelay returns a random delay before a call retries Redis. attempt counts from 0.
func ReconnectDelay(attempt int) time.Duration {
	return Backoff{Min: 100 * time.Millisecond, Max: 4 * time.Second}.Delay(attempt, rand.Float64())
}

// Reconnector paces a loop that keeps a connection open, such as a subscription. The zero value is ready.
type Reconnector struct {
	attempts int // since the last stable connection
	delay    time.Duration
}

// Wait pauses after a connection that stayed open for lifetime. It returns an error only if ctx ends.
func (r *Reconnector) Wait(ctx context.Context, lifetime time.Duration) error {
	attempt := nextAttempt(r.attempts-1, r.delay, lifetime)
	r.attempts = attempt + 1
	r.delay = ReconnectDelay(attempt)
	return Wait(ctx, r.delay)
}

// minStableConnection is how long a connection must last for the backoff to be reset. The
// connection must also last twice as long as the preceding delay. This avoids flooding a server
// that accepts connections and immediately closes them.
const minStableConnection = 250 * time.Millisecond

// nextAttempt returns the backoff step for the next connection attempt, starting at 0. The previous
// connection was made after delay and stayed open for lifetime.
func nextAttempt(attempt int, delay, lifetime time.Duration) int {
	if lifetime > max(minStableConnection, 2*delay) {
		return 0
	}
	return attempt + 1
}
