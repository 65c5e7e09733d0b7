package supervise

import (
	"testing"
	"time"
)

func TestNextAttempt(t *testing.T) {
	for _, c := range []struct {
		what         string
		attempt      int
		pause, stood time.Duration
		want         int
	}{
		{what: "the first was rejected", attempt: -1, want: 0},
		{what: "rejected again", attempt: 3, pause: time.Second, want: 4},
		{what: "confirmed and ended", attempt: 3, pause: time.Millisecond, stood: minStableConnection, want: 4},
		{what: "it stood", attempt: 3, pause: time.Millisecond, stood: minStableConnection + 1, want: 0},
		{what: "it stood shorter than it was waited for", attempt: 3, pause: time.Second, stood: time.Second, want: 4},
		{what: "it stood longer", attempt: 3, pause: time.Second, stood: 3 * time.Second, want: 0},
	} {
		if got := nextAttempt(c.attempt, c.pause, c.stood); got != c.want {
			t.Errorf("%s: %d, want %d", c.what, got, c.want)
		}
	}
}
