package memredis

import (
	"maps"
	"slices"
	"strconv"
)

// idle returns the milliseconds since the last delivery.
func (p *pendingEntry) idle(now int64) int64 { return max(now-p.deliveredAt, 0) }

func xPending(c *client, a *arguments) (any, error) {
	now, key, name := c.server.db.now, a.word(), a.word()
	if !a.more() {
		return pendingSummary(c, a, key, name)
	}
	minIdle, low, high, count := a.integerOption("IDLE", 0), a.low(), a.high(), a.integer()
	member, ofMember := "", a.more()
	if ofMember {
		member = a.word()
	}
	var rows []any
	g, err := findGroup(c, a, key, name)
	if err != nil {
		return rows, err
	}
	if ofMember && g.consumers[member] == nil {
		return rows, nil
	}
	list := g.pending
	if ofMember {
		list = g.consumers[member].pending
	}
	list.Ascend(&pendingEntry{id: low}, func(p *pendingEntry) bool {
		if high.less(p.id) || int64(len(rows)) >= count {
			return false
		}
		if p.idle(now) >= minIdle {
			rows = append(rows, []any{p.id.String(), p.owner.name, p.idle(now), p.deliveries})
		}
		return true
	})
	return rows, nil
}

func pendingSummary(c *client, a *arguments, key, name string) (any, error) {
	g, err := findGroup(c, a, key, name)
	if err != nil {
		return nil, err
	}
	if g.pending.Len() == 0 {
		return []any{0, nil, nil, nullList{}}, nil
	}
	var owners []any
	for _, member := range slices.Sorted(maps.Keys(g.consumers)) {
		if n := g.consumers[member].pending.Len(); n > 0 {
			owners = append(owners, []string{member, strconv.Itoa(n)})
		}
	}
	oldest, _ := g.pending.Min()
	newest, _ := g.pending.Max()
	return []any{g.pending.Len(), oldest.id.String(), newest.id.String(), owners}, nil
}

// claim contains the arguments of XCLAIM or XAUTOCLAIM.
type claim struct {
	// owner is created and marked as seen even if it gets no entry, as in Redis 7.2 and later.
	owner *consumer
	// minIdle is how long an entry must have been idle, and idle is the idle time to set. Both are
	// in milliseconds.
	minIdle, idle int64
	// deliveries replaces the count unless it is negative.
	deliveries    int64
	force, justID bool
}

// claim transfers an entry to cl.owner. reply is nil if the entry was not claimed. An entry that is
// no longer in the stream is removed from the pending list, and deleted is true.
func (g *group) claim(id entryID, cl claim, now int64) (reply any, deleted bool) {
	e, found := g.stream.find(id)
	if !found {
		return nil, g.acknowledge(id)
	}
	old, isPending := g.pending.Get(&pendingEntry{id: id})
	if isPending && old.idle(now) < cl.minIdle || !isPending && !cl.force {
		return nil, false
	}
	p := pendingEntry{id: id, owner: cl.owner, deliveredAt: now, deliveries: 1}
	if isPending {
		p.deliveries = old.deliveries
	}
	if 0 <= cl.idle && cl.idle <= now {
		p.deliveredAt -= cl.idle
	}
	switch {
	case cl.deliveries >= 0:
		p.deliveries = cl.deliveries
	case !cl.justID:
		p.deliveries++
	}
	g.assign(p)
	if cl.justID {
		return id.String(), false
	}
	return e.reply(), false
}

func xClaim(c *client, a *arguments) (any, error) {
	key, name, member := a.word(), a.word(), a.word()
	cl := claim{minIdle: a.integer(), deliveries: -1}
	ids := a.ids("IDLE", "RETRYCOUNT", "FORCE", "JUSTID")
	for a.more() {
		switch a.keyword() {
		case "IDLE":
			cl.idle = a.integer()
		case "RETRYCOUNT":
			cl.deliveries = a.integer()
		case "FORCE":
			cl.force = true
		case "JUSTID":
			cl.justID = true
		default:
			a.fail(errSyntax)
		}
	}
	g, err := findGroup(c, a, key, name)
	if err != nil {
		return nil, err
	}
	cl.owner = g.consumer(member, c.server.db.now)
	var claimed []any
	for _, id := range ids {
		reply, _ := g.claim(id, cl, c.server.db.now)
		if reply != nil {
			claimed = append(claimed, reply)
		}
	}
	return claimed, nil
}

// attemptsPerClaim times COUNT is the number of pending entries that XAUTOCLAIM examines, as in
// Redis.
const attemptsPerClaim = 10

func xAutoClaim(c *client, a *arguments) (any, error) {
	key, name, member := a.word(), a.word(), a.word()
	cl := claim{minIdle: a.integer(), deliveries: -1}
	from, count := a.low(), a.integerOption("COUNT", 100)
	cl.justID = a.option("JUSTID")
	if count < 1 || count > noLimit/attemptsPerClaim {
		a.fail(errorReply("ERR COUNT must be > 0"))
	}
	g, err := findGroup(c, a, key, name)
	if err != nil {
		return nil, err
	}
	cl.owner = g.consumer(member, c.server.db.now)
	var claimed, deleted []any
	cursor, more := g.firstPending(from)
	for attempts := count * attemptsPerClaim; more && attempts > 0 && int64(len(claimed)+len(deleted)) < count; attempts-- {
		reply, wasDeleted := g.claim(cursor, cl, c.server.db.now)
		switch {
		case wasDeleted:
			deleted = append(deleted, cursor.String())
		case reply != nil:
			claimed = append(claimed, reply)
		}
		if cursor == maxID {
			return []any{entryID{}.String(), claimed, deleted}, nil
		}
		cursor, more = g.firstPending(cursor.next())
	}
	return []any{cursor.String(), claimed, deleted}, nil
}

// firstPending returns the first pending id at or above from. Without one, id is zero.
func (g *group) firstPending(from entryID) (id entryID, found bool) {
	g.pending.Ascend(&pendingEntry{id: from}, func(p *pendingEntry) bool {
		id, found = p.id, true
		return false
	})
	return id, found
}
