package streamconsumer

import (
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// Once per Block, a member checks its group and claims the records of dead members, which costs
// about 15 Redis commands. While nothing changes in the group, it sends one cheap command instead
// of every three such checks.
const (
	// idleAfter is the number of checks with the same result that make a group idle.
	idleAfter = 3
	// idleStride is the number of checks that one command replaces.
	idleStride = 3
	// maxSkips limits the consecutive skips, so that a full check happens about once a minute by
	// default.
	maxSkips = 20
)

// idleness decides whether a check of the group can be skipped.
type idleness struct {
	state       redislog.GroupState // of the last check
	live        redislog.GroupInfo  // read before the last check
	same, skips int
}

// checked records the result of a check. waits is true if the group's next record is not due yet.
func (i *idleness) checked(g redislog.GroupState, waits bool) {
	i.same++
	if g != i.state || g.Lagging && !waits || g.Pending {
		*i = idleness{state: g}
	}
}

func (i *idleness) reached() bool { return i.same >= idleAfter-1 }

// skip counts a skip and returns true if the group is unchanged since the last full check.
func (i *idleness) skip(live redislog.GroupInfo) bool {
	i.skips++
	if live != i.live || i.skips > maxSkips {
		i.live, i.skips = live, 0
	}
	return i.skips > 0
}

// claimSchedule decides when the member checks its group and looks for the records of dead members.
type claimSchedule struct {
	interval time.Duration
	at       time.Time // of the next claim
	cursor   redislog.ClaimCursor
	idle     idleness
}

func (c *claimSchedule) due(now time.Time) bool { return !now.Before(c.at) }

// checked notes the result of a check of the group.
func (c *claimSchedule) checked(g redislog.GroupState, waits bool) {
	c.idle.checked(g, waits)
}

// claimed schedules the next claim, which is due immediately if this claim found records.
func (c *claimSchedule) claimed(found int) {
	c.at = time.Now()
	if found == 0 {
		c.at = c.at.Add(c.interval)
	}
}

// skipped schedules the next claim of an idle group.
func (c *claimSchedule) skipped() { c.at = time.Now().Add(idleStride * c.interval) }

// groupMoved resets the idle detection after a seek.
func (c *claimSchedule) groupMoved() { c.idle = idleness{} }

// endIdleness makes an idle group resume its full checks.
func (c *claimSchedule) endIdleness() {
	if c.idle.reached() {
		c.idle = idleness{}
		c.at = time.Now().Add(c.interval)
	}
}

// claimUnlessIdle calls claimIdle, unless nothing has happened in the group.
func (m *member) claimUnlessIdle() error {
	if m.claims.idle.reached() {
		live, err := m.idleGroup()
		if err != nil {
			m.claims.skipped()
			return err
		}
		skip := m.claims.idle.skip(live)
		if skip {
			m.claims.skipped()
			return nil
		}
	}
	return m.claimIdle()
}

// idleGroup returns the group's state in the stream that it currently reads, live or catch-up.
func (m *member) idleGroup() (redislog.GroupInfo, error) {
	if m.claims.idle.state.Lagging {
		return m.ports.log.CatchUpInfo(m.ctx)
	}
	return m.ports.log.LiveInfo(m.ctx)
}

// claimIdle takes over records that no member has touched for MinIdle. Each call is one step
// of a scan over all pending records of the group.
func (m *member) claimIdle() error {
	m.turns.tookBacklogStep(stepClaim)
	if err := m.checkGroup(); err != nil {
		return err
	}
	claimed, deleted, err := m.ports.log.ClaimIdle(m.ctx, m.name(), m.cfg.MinIdle, &m.claims.cursor, m.cfg.FetchSize)
	if err != nil {
		return err
	}
	m.claims.claimed(len(claimed) + len(deleted))
	m.rescanMissing()
	m.reportDeleted(pendingIDs(deleted))
	claimed = m.scheduler.newlyClaimed(claimed)
	taken := 0
	for _, e := range claimed {
		if e.Raw != "" {
			m.scan.want(everything)
		} else {
			m.scan.want(redislog.Span{After: e.ID.Prev(), To: e.ID})
		}
		if m.retries.firstFailed(e.ID).IsZero() {
			taken++
		}
	}
	if taken > 0 {
		m.count.reclaimed.Add(int64(taken))
		m.cfg.Observer.Emit(notice.Reclaimed{Stream: m.cfg.Stream, Group: m.cfg.Group, Member: m.name(), Records: taken})
	}
	return nil
}
