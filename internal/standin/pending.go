package standin

import (
	"maps"
	"slices"
	"strconv"
)

// This file has the commands that list and claim pending entries.

// idle returns the milliseconds since the last delivery.
func (p *pendingEntry) idle(now int64) int64 { return max(now-p.delivered, 0) }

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
	if err != nil || ofMember && g.consumers[member] == nil {
		return rows, err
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

// claim has the arguments of XCLAIM or XAUTOCLAIM.
type claim struct {
	member string
	// minIdle is the condition, idle the idle time after the claim. Both are milliseconds.
	minIdle, idle int64
	// deliveries replaces the count unless it is negative.
	deliveries    int64
	force, justID bool
}

// claim gives an entry to a member. reply is nil if the entry stays as it is. If the entry has left
// the stream, it also leaves the pending list, and deleted is true.
func (g *group) claim(id entryID, cl claim, now int64) (reply any, deleted bool) {
	e, found := g.stream.find(id)
	if !found {
		return nil, g.acknowledge(id)
	}
	old, isPending := g.pending.Get(&pendingEntry{id: id})
	if isPending && old.idle(now) < cl.minIdle || !isPending && !cl.force {
		return nil, false
	}
	p := pendingEntry{id: id, owner: g.consumer(cl.member, now), delivered: now, deliveries: 1}
	if isPending {
		p.deliveries = old.deliveries
	}
	if 0 <= cl.idle && cl.idle <= now {
		p.delivered -= cl.idle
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
	key, name := a.word(), a.word()
	cl := claim{member: a.word(), minIdle: a.integer(), deliveries: -1}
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
	var claimed []any
	for _, id := range ids {
		reply, _ := g.claim(id, cl, c.server.db.now)
		if reply != nil {
			claimed = append(claimed, reply)
		}
	}
	return claimed, nil
}

// attemptsPerClaim is the number of pending entries that XAUTOCLAIM looks at for each one of its COUNT.
const attemptsPerClaim = 10

func xAutoClaim(c *client, a *arguments) (any, error) {
	key, name := a.word(), a.word()
	cl := claim{member: a.word(), minIdle: a.integer(), deliveries: -1}
	from, count := a.low(), a.integerOption("COUNT", 100)
	cl.justID = a.option("JUSTID")
	if count < 1 || count > noLimit/attemptsPerClaim {
		a.fail(rejection("ERR COUNT must be > 0"))
	}
	g, err := findGroup(c, a, key, name)
	if err != nil {
		return nil, err
	}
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
