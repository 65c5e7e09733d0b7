package supervise

import (
	"errors"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var (
	errBoom = errors.New("boom")
	errBug  = &PanicError{Value: errBoom}
)

func TestDecideRestart(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	p := Policy{Min: 100 * time.Millisecond, Max: time.Second, MaxRestarts: 2, Within: time.Minute, Healthy: 30 * time.Second}
	ago := func(seconds ...int) (times []time.Time) {
		for _, s := range seconds {
			times = append(times, now.Add(-time.Duration(s)*time.Second))
		}
		return times
	}
	ready := outcome{err: errBug, ready: true, readyFor: time.Second}
	for _, tc := range []struct {
		name     string
		out      outcome
		history  restartHistory
		giveUp   bool
		delay    time.Duration
		attempts int
	}{
		{name: "first failure", out: ready, delay: 50 * time.Millisecond, attempts: 1},
		{name: "second failure waits longer", out: ready, history: restartHistory{true, 1, ago(10)}, delay: 100 * time.Millisecond, attempts: 2},
		{name: "the pause has a cap", out: ready, history: restartHistory{attempts: 40, recentPanics: ago(70)}, delay: 500 * time.Millisecond, attempts: 41},
		{name: "budget spent", out: ready, history: restartHistory{true, 2, ago(50, 10)}, giveUp: true, attempts: 2},
		{name: "an old restart left the window", out: ready, history: restartHistory{true, 2, ago(60, 10)}, delay: 200 * time.Millisecond, attempts: 3},
		{name: "healthy just long enough", out: outcome{err: errBug, ready: true, readyFor: 30 * time.Second}, history: restartHistory{true, 2, ago(50, 40)}, delay: 50 * time.Millisecond, attempts: 1},
		{name: "healthy not quite long enough", out: outcome{err: errBug, ready: true, readyFor: 30*time.Second - 1}, history: restartHistory{true, 2, ago(50, 40)}, giveUp: true, attempts: 2},
		{name: "a long life without ready is not healthy", out: outcome{err: errBug, readyFor: time.Hour}, history: restartHistory{true, 2, ago(50, 40)}, giveUp: true, attempts: 2},
		{name: "terminal", out: outcome{err: Terminal(errBoom)}, giveUp: true},
		{name: "terminal after it was ready", out: outcome{err: Terminal(errBoom), ready: true}, delay: 50 * time.Millisecond, attempts: 1},
		{name: "terminal after an earlier run was ready", out: outcome{err: Terminal(errBoom)}, history: restartHistory{wasReady: true}, delay: 50 * time.Millisecond, attempts: 1},
		{name: "an error needs no budget", out: outcome{err: errBoom}, history: restartHistory{true, 2, ago(50, 10)}, delay: 200 * time.Millisecond, attempts: 3},
		{name: "terminal inside a panic", out: outcome{err: &PanicError{Value: Terminal(errBoom)}}, giveUp: true},
	} {
		v := decideRestart(p, tc.out, tc.history, now, 0.5)
		if v.giveUp != tc.giveUp || v.delay != tc.delay || v.next.attempts != tc.attempts {
			t.Errorf("%s: got %+v; want giveUp %v, delay %s, attempts %d", tc.name, v, tc.giveUp, tc.delay, tc.attempts)
		}
	}
}

func TestNegativeMaxRestartsAllowsNone(t *testing.T) {
	p := Policy{MaxRestarts: -1}.withDefaults()
	if v := decideRestart(p, outcome{err: errBug}, restartHistory{}, time.Unix(0, 0), 0); !v.giveUp {
		t.Errorf("got %+v, want to give up", v)
	}
}

// Whatever the failures, a window never holds more restarts than allowed, and
// the history does not grow.
func TestRestartsNeverExceedMaxRestarts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := Policy{MaxRestarts: rapid.IntRange(1, 5).Draw(t, "max"), Within: time.Minute}.withDefaults()
		now, h := time.Unix(1_800_000_000, 0), restartHistory{}
		var granted []time.Time
		for range 50 {
			out := outcome{err: errBug, ready: rapid.Bool().Draw(t, "ready")}
			if out.ready {
				out.readyFor = time.Duration(rapid.IntRange(0, 29).Draw(t, "ready for")) * time.Second
			}
			v := decideRestart(p, out, h, now, rapid.Float64Range(0, 0.999).Draw(t, "rnd"))
			if v.giveUp {
				return
			}
			if v.delay < 0 || v.delay > p.Max {
				t.Fatalf("pause of %s", v.delay)
			}
			granted = append(granted, now)
			if n := len(timesAfter(granted, now.Add(-p.Within))); n > p.MaxRestarts {
				t.Fatalf("%d restarts within %s", n, p.Within)
			}
			h = v.next
			if len(h.recentPanics) > p.MaxRestarts {
				t.Fatalf("history of %d", len(h.recentPanics))
			}
			now = now.Add(v.delay + out.readyFor)
		}
	})
}

func TestBackoff(t *testing.T) {
	b := Backoff{Min: time.Second, Max: 10 * time.Second}
	for _, tc := range []struct {
		attempt int
		rnd     float64
		want    time.Duration
	}{
		{0, 0, 0}, {0, 0.5, 500 * time.Millisecond}, {1, 0.5, time.Second}, {3, 0.5, 4 * time.Second},
		{4, 0.5, 5 * time.Second}, {1 << 30, 0.5, 5 * time.Second}, {-3, 0.5, 500 * time.Millisecond},
	} {
		if got := b.Delay(tc.attempt, tc.rnd); got != tc.want {
			t.Errorf("Delay(%d, %v) = %s, want %s", tc.attempt, tc.rnd, got, tc.want)
		}
	}
	if got := (Backoff{}).Delay(100, 0.5); got != DefaultMax/2 {
		t.Errorf("the zero Backoff waits %s, want %s", got, DefaultMax/2)
	}
	if got := (Backoff{Min: time.Hour, Max: time.Minute}).Delay(0, 0.5); got != 30*time.Second {
		t.Errorf("Max below Min: %s, want half of Max", got)
	}
}

func TestStageTimeout(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for _, tc := range []struct {
		name     string
		deadline time.Time
		want     time.Duration
	}{
		{"no deadline", time.Time{}, 10 * time.Second},
		{"a far one", now.Add(time.Hour), time.Hour - 5*time.Second},
		{"a near one", now.Add(10 * time.Second), 8 * time.Second},
		{"passed", now.Add(-time.Second), minStopTimeout},
	} {
		if got := stageTimeout(tc.deadline, now); got != tc.want {
			t.Errorf("%s: %s, want %s", tc.name, got, tc.want)
		}
	}
}
