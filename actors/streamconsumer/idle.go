package streamconsumer

import (
	"time"

	"github.com/evtlog/evtlog/internal/redislog"
)

// A member checks its group and claims entries once per Block, which costs Redis about 15
// commands. In an idle group, one command takes the place of three such checks.
const (
	// idleAfter is the number of checks with the same result that make a group idle.
	idleAfter = 3
	// idleStride is the number of checks that one command replaces.
	idleStride = 3
	// maxSkips is how often in a row it does so: for a minute, by default.
	maxSkips = 20
)

// idleness decides whether a check of the group can be skipped.
type idleness struct {
	state       redislog.GroupState // of the last check
	live        redislog.GroupInfo  // read before the last check
	same, skips int
}

// checked notes the result of a check.
func (i *idleness) checked(g redislog.GroupState) {
	if i.same++; g != i.state || g.Late || g.Pending {
		*i = idleness{state: g}
	}
}

func (i *idleness) reached() bool { return i.same >= idleAfter-1 }

// skip reports whether the idle group is as it was before the last check.
func (i *idleness) skip(live redislog.GroupInfo) bool {
	if i.skips++; live != i.live || i.skips > maxSkips {
		i.live, i.skips = live, 0
	}
	return i.skips > 0
}

// claimUnlessIdle calls claimIdle, unless nothing has happened in the group.
func (m *member) claimUnlessIdle() error {
	if m.idle.reached() {
		live, err := m.ports.log.LiveGroup(m.ctx, m.cfg.Group)
		if err != nil || m.idle.skip(live) {
			m.claimAt = time.Now().Add(idleStride * m.ports.claimEvery)
			return err
		}
	}
	return m.claimIdle()
}

// endIdleness returns to the usual checks.
func (m *member) endIdleness() {
	if m.idle.reached() {
		m.idle, m.claimAt = idleness{}, time.Now().Add(m.ports.claimEvery)
	}
}
