package serverclock

import (
	"testing"
	"time"
)

// start is a local moment; the readings below are relative to it.
var start = time.Now()

// observe simulates a reading at start+after, from a server whose clock is ahead by ahead, with the
// round-trip time trip.
func observe(c *Clock, after, ahead, trip time.Duration) (ignored bool) {
	sent := start.Add(after)
	return c.Observe(sent.Add(trip/2+ahead), sent, sent.Add(trip))
}

// ahead returns how far the clock believes the server to be ahead.
func ahead(c *Clock, after time.Duration) time.Duration {
	return c.at(start.Add(after)).Sub(start.Add(after))
}

func TestClockKeepsMostAccurateReading(t *testing.T) {
	var c Clock
	if got := ahead(&c, time.Second); got != 0 {
		t.Errorf("without a reading the server is ahead by %s", got)
	}
	for _, tt := range []struct {
		name                     string
		after, ahead, trip, want time.Duration
	}{
		{name: "the first", ahead: 5 * time.Millisecond, trip: 2 * time.Millisecond, want: 5 * time.Millisecond},
		{name: "a slower one", after: time.Second, ahead: 8 * time.Millisecond, trip: 20 * time.Millisecond, want: 5 * time.Millisecond},
		{name: "a faster one", after: 2 * time.Second, ahead: 4 * time.Millisecond, trip: time.Millisecond, want: 4 * time.Millisecond},
		{name: "a slower one, much later", after: time.Minute, ahead: 8 * time.Millisecond, trip: 20 * time.Millisecond, want: 8 * time.Millisecond},
	} {
		if observe(&c, tt.after, tt.ahead, tt.trip) {
			t.Errorf("%s was taken for a jump", tt.name)
		}
		if got := ahead(&c, tt.after+time.Hour); got != tt.want {
			t.Errorf("after %s the server is ahead by %s, want %s", tt.name, got, tt.want)
		}
	}
}

// A one-hour jump that lasts three seconds is ignored. A jump that persists is accepted after ten
// seconds.
func TestClockIgnoresJumpUntilItPersists(t *testing.T) {
	for _, by := range []time.Duration{time.Hour, -time.Hour} {
		var c Clock
		observe(&c, 0, 0, time.Millisecond)
		for s := range 3 {
			if !observe(&c, time.Duration(s+1)*time.Second, by, time.Millisecond) {
				t.Errorf("a jump by %s was believed", by)
			}
		}
		if observe(&c, 4*time.Second, 0, time.Millisecond) || ahead(&c, 4*time.Second) != 0 {
			t.Errorf("after a jump by %s the server is ahead by %s", by, ahead(&c, 4*time.Second))
		}
		believed := time.Duration(0)
		for s := 5; believed == 0 && s < 60; s++ {
			if !observe(&c, time.Duration(s)*time.Second, by, time.Millisecond) {
				believed = time.Duration(s-5) * time.Second
			}
		}
		if believed != jumpTimeout || ahead(&c, time.Minute) != by {
			t.Errorf("a jump by %s was believed after %s, and is now %s", by, believed, ahead(&c, time.Minute))
		}
	}
}
