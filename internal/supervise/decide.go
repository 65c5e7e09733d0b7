package supervise

import (
	"errors"
	"time"
)

// outcome is the result of a call of Run.
type outcome struct {
	// err is the error that it returned, or its panic.
	err error
	// ready is true if Run had called ready. readyFor is the time from that call to its end.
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

type action uint8

const (
	// finish: the component is done, and that is fine.
	finish action = iota
	// restart: Run is called again after verdict.delay.
	restart
	// giveUp: the component has failed.
	giveUp
)

type verdict struct {
	action action
	// delay is set for restart.
	delay time.Duration
	// next replaces the history.
	next history
}

// decide is the restart rule. p has its defaults, rnd is in [0, 1).
func decide(p Policy, o outcome, h history, now time.Time, rnd float64) verdict {
	h.started = h.started || o.ready
	switch {
	case o.err == nil:
		return verdict{action: finish, next: h}
	case IsTerminal(o.err) && !h.started:
		return verdict{action: giveUp, next: h}
	}
	if o.ready && o.readyFor >= p.Healthy {
		h = history{started: true}
	}
	if isBug(o.err) {
		h.recent = since(h.recent, now.Add(-p.Within))
		if len(h.recent) >= p.MaxRestarts {
			return verdict{action: giveUp, next: h}
		}
		h.recent = append(h.recent, now)
	}
	delay := Backoff{Min: p.Min, Max: p.Max}.Delay(h.attempts, rnd)
	h.attempts++
	return verdict{action: restart, delay: delay, next: h}
}

// isBug reports whether Run ended without returning. Only that uses up restarts.
func isBug(err error) bool {
	var panicked *PanicError
	return errors.As(err, &panicked) || errors.Is(err, errGoexit)
}

// since returns a copy of the times after from.
func since(times []time.Time, from time.Time) []time.Time {
	var out []time.Time
	for _, t := range times {
		if t.After(from) {
			out = append(out, t)
		}
	}
	return out
}
