// Package serverclock follows the clock of a Redis server between the moments at
// which it is read.
//
// All writers of a stream mint ids by this clock, so that none is ahead of the
// others for long. Between readings it advances with the local monotonic clock, so
// setting the local clock has no effect. If the server's clock leaps, the new time is
// used only after the leap has lasted for a while.
package serverclock

import (
	"time"

	"github.com/evtlog/evtlog/internal/redis/testclock"
)

const (
	// leap is the difference to the expected time from which a reading is a leap.
	leap = time.Second
	// timeout is how long a leap must last before the new time is used.
	timeout = 10 * time.Second
	// drift is the greatest expected drift between two clocks, as a share of the time that
	// has passed.
	drift = 1.0 / 2000
)

// Clock is an estimate of the server's clock. The zero value is the local clock
// until the first Observe. One goroutine uses it at a time.
type Clock struct {
	// Shared is the server's own clock in package evtlogtest, which needs no estimate. It is nil elsewhere.
	Shared *testclock.Clock

	// server is the server's time at the local moment read. It is exact to within doubt.
	server, read time.Time
	doubt        time.Duration
	// leapt is the local moment since which all readings were leaps.
	leapt time.Time
}

// Now returns the server's time.
func (c *Clock) Now() time.Time {
	if c.Shared != nil {
		return c.Shared.Now()
	}
	return c.at(time.Now())
}

// at returns the server's time at a local moment.
func (c *Clock) at(local time.Time) time.Time {
	if c.read.IsZero() {
		return local
	}
	return c.server.Add(local.Sub(c.read))
}

// Observe adds a reading of the server's clock: server is its time at some moment
// between sent and received, which are local. The most exact reading is kept: the one
// with the shortest round trip, unless it is old. A leap of more than a second is
// ignored until it has lasted for ten. ignored is true for such a reading.
func (c *Clock) Observe(server, sent, received time.Time) (ignored bool) {
	if c.Shared != nil {
		return false
	}
	doubt := received.Sub(sent) / 2
	read := sent.Add(doubt)
	switch {
	case c.read.IsZero():
	case c.at(read).Sub(server).Abs() > leap+doubt:
		if c.leapt.IsZero() {
			c.leapt = read
		}
		if read.Sub(c.leapt) < timeout {
			return true
		}
	default:
		c.leapt = time.Time{}
		drifted := time.Duration(float64(read.Sub(c.read)) * drift)
		if doubt > c.doubt+drifted {
			return false
		}
	}
	*c = Clock{server: server, read: read, doubt: doubt}
	return false
}
