package supervise

import (
	"errors"
	"slices"
	"time"
)

// outcome is the end of an incarnation.
type outcome struct {
	// err is its error or its panic.
	err error
	// ready is true if it had called Ready. readyFor is the time from that call to its end.
	ready    bool
	readyFor time.Duration
}

// history has the recent restarts of a component.
type history struct {
	// started is true once the component has been ready.
	started bool
	// attempts counts restarts since the last healthy period.
	attempts int
	// recent holds the times of the restarts after a panic that are inside Policy.Within,
	// oldest first.
	recent []time.Time
}

type verdict struct {
	// giveUp is true if the actor has failed for good. Otherwise it restarts after delay.
	giveUp bool
	delay  time.Duration
	// next replaces the history.
	next history
}

// decide is the restart rule. p has its defaults, rnd is in [0, 1).
func decide(p Policy, o outcome, h history, now time.Time, rnd float64) verdict {
	h.started = h.started || o.ready
	if IsTerminal(o.err) && !h.started {
		return verdict{giveUp: true, next: h}
	}
	if o.ready && o.readyFor >= p.Healthy {
		h = history{started: true}
	}
	if isBug(o.err) {
		h.recent = since(h.recent, now.Add(-p.Within))
		if len(h.recent) >= p.MaxRestarts {
			return verdict{giveUp: true, next: h}
		}
		h.recent = append(h.recent, now)
	}
	delay := Backoff{Min: p.Min, Max: p.Max}.Delay(h.attempts, rnd)
	h.attempts++
	return verdict{delay: delay, next: h}
}

// isBug reports whether err is a panic. Only that uses up restarts.
func isBug(err error) bool {
	var panicked *PanicError
	return errors.As(err, &panicked) || errors.Is(err, errGoexit)
}

// since returns a copy of the times after from.
func since(times []time.Time, from time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(times), func(t time.Time) bool { return !t.After(from) })
}
