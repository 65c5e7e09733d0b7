package streamconsumer

import (
	"slices"
	"time"

	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/notice"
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

// checked notes the result of a check. waits is true if the group's next entry is not due.
func (i *idleness) checked(g redislog.GroupState, waits bool) {
	i.same++
	if g != i.state || g.Late && !waits || g.Pending {
		*i = idleness{state: g}
	}
}

func (i *idleness) reached() bool { return i.same >= idleAfter-1 }

// skip reports whether the idle group is as it was before the last check.
func (i *idleness) skip(live redislog.GroupInfo) bool {
	i.skips++
	if live != i.live || i.skips > maxSkips {
		i.live, i.skips = live, 0
	}
	return i.skips > 0
}

// claimSchedule decides when the member checks its group and looks for the entries of dead members.
type claimSchedule struct {
	every  time.Duration
	at     time.Time // of the next claim
	cursor redislog.ClaimCursor
	idle   idleness
}

func (c *claimSchedule) due(now time.Time) bool { return !now.Before(c.at) }

// checked notes the result of a check of the group.
func (c *claimSchedule) checked(g redislog.GroupState, waits bool) {
	c.idle.checked(g, waits)
	c.cursor.KeepTrimmed = !g.Archived.IsZero()
}

// keepsTrimmed reports whether an entry that another program has trimmed stays pending for the archiver.
func (c *claimSchedule) keepsTrimmed() bool { return c.cursor.KeepTrimmed }

// claimed schedules the next claim. It follows at once if this one has found entries.
func (c *claimSchedule) claimed(found int) {
	c.at = time.Now()
	if found == 0 {
		c.at = c.at.Add(c.every)
	}
}

// skipped schedules the next claim of an idle group.
func (c *claimSchedule) skipped() { c.at = time.Now().Add(idleStride * c.every) }

// groupMoved forgets the checks so far.
func (c *claimSchedule) groupMoved() { c.idle = idleness{} }

// endIdleness returns to the usual checks.
func (c *claimSchedule) endIdleness() {
	if c.idle.reached() {
		c.idle = idleness{}
		c.at = time.Now().Add(c.every)
	}
}

// claimUnlessIdle calls claimIdle, unless nothing has happened in the group.
func (m *member) claimUnlessIdle() error {
	if m.claims.idle.reached() {
		live, err := m.idleGroup()
		if err != nil || m.claims.idle.skip(live) {
			m.claims.skipped()
			return err
		}
	}
	return m.claimIdle()
}

// idleGroup describes the group in the stream that it reads.
func (m *member) idleGroup() (redislog.GroupInfo, error) {
	if m.claims.idle.state.Late {
		return m.ports.log.GroupInLateStream(m.ctx, m.cfg.Group)
	}
	return m.ports.log.LiveGroup(m.ctx, m.cfg.Group)
}

// claimIdle takes over entries that no member has touched for MinIdle. Each call is one step
// of a sweep over all pending entries of the group.
func (m *member) claimIdle() error {
	m.scan.tookTurn()
	if err := m.checkGroup(); err != nil {
		return err
	}
	claimed, deleted, err := m.ports.log.ClaimIdle(m.ctx, m.cfg.Group, m.name(), m.cfg.MinIdle, &m.claims.cursor, m.cfg.Count)
	if err != nil {
		return err
	}
	m.claims.claimed(len(claimed) + len(deleted))
	m.reportDeleted(pendingIDs(deleted))
	if m.cfg.Ordered && len(claimed) > 0 { // a pass does not reset the idle time of its entries
		held := m.workers.held()
		claimed = slices.DeleteFunc(claimed, func(e redislog.PendingEntry) bool { return held[e.ID] })
	}
	taken := 0
	for _, e := range claimed {
		switch {
		case e.Raw != "":
			m.scan.want(everything)
		default:
			m.scan.want(redislog.Span{After: e.ID.Prev(), To: e.ID})
		}
		if m.retries.firstFailed(e.ID).IsZero() {
			taken++
		}
	}
	if taken > 0 {
		m.count.reclaimed.Add(int64(taken))
		m.cfg.Observer.Emit(notice.Reclaimed{Stream: m.cfg.Stream, Group: m.cfg.Group, Consumer: m.name(), Entries: taken})
	}
	return nil
}
