// Package serverclock estimates the time of a Redis server from occasional readings of its clock.
//
// All processes that append to a stream generate IDs from the server's clock, so that no process
// stays ahead of the others. Between readings, the estimate advances with the local monotonic
// clock, so changing the local wall clock has no effect. If the server's clock jumps, the estimate
// follows only after the jump has persisted for ten seconds.
package serverclock

import (
	"time"

	"github.com/evtlog/evtlog/internal/redis/testclock"
)

const (
	// jumpThreshold is how far a reading must differ from the estimate to count as a jump.
	jumpThreshold = time.Second
	// jumpTimeout is how long a jump must persist before the new time is accepted.
	jumpTimeout = 10 * time.Second
	// maxDrift is the highest expected drift between two clocks, as a fraction of the elapsed time.
	maxDrift = 1.0 / 2000
)

// Clock estimates the server's clock. The zero value returns the local time until the first call of
// [Clock.Observe]. A Clock is not safe for concurrent use.
type Clock struct {
	// Shared, if not nil, replaces the estimate. It is set only under package evtlogtest, where the
	// server and its clients share a clock that the test controls.
	Shared *testclock.Clock

	// The serverTime's clock showed serverTime at localTime, give or take uncertainty.
	serverTime, localTime time.Time
	uncertainty           time.Duration
	// jumpedAt is the local time at which the current jump was first observed, or zero.
	jumpedAt time.Time
}

// Now returns the estimated time of the server.
func (c *Clock) Now() time.Time {
	if c.Shared != nil {
		return c.Shared.Now()
	}
	return c.at(time.Now())
}

// at returns the server's time at a local moment.
func (c *Clock) at(local time.Time) time.Time {
	if c.localTime.IsZero() {
		return local
	}
	return c.serverTime.Add(local.Sub(c.localTime))
}

// Observe adds a reading. server is the time that the server reported for a request that was sent
// and received at the given local times. The clock keeps the most accurate reading, judged by
// round-trip time and age.
//
// A reading that differs from the estimate by more than a second is ignored until the difference
// has persisted for ten seconds. Observe returns true for such a reading.
func (c *Clock) Observe(server, sent, received time.Time) (ignored bool) {
	if c.Shared != nil {
		return false
	}
	uncertainty := received.Sub(sent) / 2
	midpoint := sent.Add(uncertainty)
	switch {
	case c.localTime.IsZero():
	case c.at(midpoint).Sub(server).Abs() > jumpThreshold+uncertainty:
		if c.jumpedAt.IsZero() {
			c.jumpedAt = midpoint
		}
		if midpoint.Sub(c.jumpedAt) < jumpTimeout {
			return true
		}
	default:
		c.jumpedAt = time.Time{}
		drifted := time.Duration(float64(midpoint.Sub(c.localTime)) * maxDrift)
		if uncertainty > c.uncertainty+drifted {
			return false
		}
	}
	*c = Clock{serverTime: server, localTime: midpoint, uncertainty: uncertainty}
	return false
}
