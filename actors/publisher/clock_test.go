package publisher

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

// The server's clock is an hour ahead for a moment, also on a new connection: no id
// is minted by it.
func TestALeapOfTheServersClock(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	p := onFake(t, f, Config{})
	run(t, p)
	for i, ahead := range []time.Duration{0, time.Hour, 0, -time.Hour, 0} {
		f.ahead.Store(int64(ahead))
		f.change(func() { f.onFlush = onceBroken(false) })
		id, err := p.Append(t.Context(), evtlog.F("k", "v"))
		if off := time.Since(id.Time()).Abs(); err != nil || off > time.Minute {
			t.Errorf("append %d, %s off the clock: %v", i, off, err)
		}
	}
	if p.Stats().Reconnects != 5 {
		t.Errorf("%+v", p.Stats())
	}
}

// A writer mints by the server's clock, not by its own.
func TestIDsFollowTheServersClock(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	f.ahead.Store(int64(-3 * time.Hour))
	p := onFake(t, f, Config{})
	run(t, p)
	id, err := p.Append(t.Context(), evtlog.F("k", "v"))
	if off := f.now().Sub(id.Time()).Abs(); err != nil || off > time.Minute {
		t.Errorf("%s off the server's clock: %v", off, err)
	}
}
