package memredis

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/tidwall/btree"
)

// group is a consumer group.
type group struct {
	db     *database
	stream *stream
	// position is the last delivered id.
	position  entryID
	pending   pendingList
	consumers map[string]*consumer
}

type consumer struct {
	name string
	// seen is the time of its last read or claim, in Unix milliseconds.
	seen    int64
	pending pendingList
}

// pendingEntry is an entry that was delivered and not acknowledged. The lists of its group and of its owner share it.
type pendingEntry struct {
	id    entryID
	owner *consumer
	// delivered is the time of the last delivery, in Unix milliseconds.
	delivered, deliveries int64
}

type pendingList = *btree.BTreeG[*pendingEntry]

func newPendingList() pendingList {
	return newTree(func(a, b *pendingEntry) bool { return a.id.less(b.id) })
}

// consumer returns a consumer, which it creates if necessary, and notes that it was seen.
func (g *group) consumer(name string, now int64) *consumer {
	if g.consumers[name] == nil {
		g.consumers[name] = &consumer{name: name, pending: newPendingList()}
	}
	g.consumers[name].seen = now
	return g.consumers[name]
}

// assign makes an entry pending, in place of an earlier delivery.
func (g *group) assign(p pendingEntry) {
	g.acknowledge(p.id)
	g.pending.Set(&p)
	p.owner.pending.Set(&p)
	g.db.used += pendingOverhead
}

// acknowledge removes an entry from the pending lists, and reports whether it was pending.
func (g *group) acknowledge(id entryID) bool {
	p, found := g.pending.Delete(&pendingEntry{id: id})
	if found {
		p.owner.pending.Delete(p)
		g.db.used -= pendingOverhead
	}
	return found
}

// maxDeliveryBytes returns the size at which XREADGROUP stops delivering new entries, even before COUNT. Pending
// entries cannot be evicted, and a consumer cannot know the size of the next entries when it chooses COUNT.
func (s *Server) maxDeliveryBytes() int64 {
	if s.maxMemory == 0 {
		return math.MaxInt64
	}
	return s.maxMemory / 256
}

// deliverNew delivers up to count entries above the group's position. It stops after the entry that reaches maxBytes.
func (g *group) deliverNew(owner *consumer, count, maxBytes, now int64) []any {
	entries := g.stream.after(g.position, count)
	var bytes int64
	for i, e := range entries {
		g.assign(pendingEntry{id: e.id, owner: owner, delivered: now, deliveries: 1})
		g.position = e.id
		bytes += e.size()
		if bytes >= maxBytes {
			return entriesReply(entries[:i+1])
		}
	}
	return entriesReply(entries)
}

// deliverPending delivers up to count of a consumer's pending entries again. An entry that has left
// the stream comes without fields, and that counts as no delivery.
func (g *group) deliverPending(owner *consumer, after entryID, count, now int64) (reply []any) {
	owner.pending.Ascend(&pendingEntry{id: after}, func(p *pendingEntry) bool {
		if p.id == after {
			return true
		}
		if e, found := g.stream.find(p.id); found {
			p.delivered = now
			p.deliveries++
			reply = append(reply, e.reply())
		} else {
			reply = append(reply, []any{p.id.String(), nullList{}})
		}
		return int64(len(reply)) < count
	})
	return reply
}

// findGroup is lookup for a group. A missing stream or group is NOGROUP.
func findGroup(c *client, a *arguments, key, name string) (*group, error) {
	s, err := lookup[*stream](c, a, key)
	if err != nil {
		return nil, err
	}
	if s == nil || s.groups[name] == nil {
		return nil, rejection(fmt.Sprintf("NOGROUP No such key '%s' or consumer group '%s'", key, name))
	}
	return s.groups[name], nil
}

func xReadGroup(c *client, a *arguments) (any, error) {
	if !a.option("GROUP") {
		a.fail(errSyntax)
	}
	name, member, r := a.word(), a.word(), a.readRequest()
	after := make([]entryID, len(r.keys))
	for i, position := range r.positions {
		if position != ">" {
			after[i] = a.parseID(position, 0)
		}
	}
	if err := a.end(); err != nil {
		return nil, err
	}
	return r.reply(func() (streams []any, err error) {
		groups := make([]*group, len(r.keys))
		for i, key := range r.keys {
			groups[i], err = findGroup(c, a, key, name)
			if err != nil {
				return nil, err
			}
		}
		now := c.server.db.now
		for i, g := range groups {
			owner := g.consumer(member, now)
			if r.positions[i] != ">" {
				streams = append(streams, []any{r.keys[i], g.deliverPending(owner, after[i], r.count, now)})
				continue
			}
			entries := g.deliverNew(owner, r.count, c.server.maxDeliveryBytes(), now)
			if len(entries) > 0 {
				streams = append(streams, []any{r.keys[i], entries})
			}
		}
		return streams, nil
	}), nil
}

func xAck(c *client, a *arguments) (any, error) {
	key, name, ids := a.word(), a.word(), a.ids()
	s, err := lookup[*stream](c, a, key)
	if err != nil || s == nil || s.groups[name] == nil {
		return 0, err
	}
	acknowledged := 0
	for _, id := range ids {
		acknowledged += boolReply(s.groups[name].acknowledge(id))
	}
	return acknowledged, nil
}

const errGroupWithoutKey rejection = "ERR The XGROUP subcommand requires the key to exist."

// groupPosition reads an id or $, and returns the position that it means in a stream.
func (a *arguments) groupPosition() func(*stream) entryID {
	if a.option("$") {
		return func(s *stream) entryID { return s.last }
	}
	id := a.id()
	return func(*stream) entryID { return id }
}

func xGroupCreate(c *client, a *arguments) (any, error) {
	key, name, position, create := a.word(), a.word(), a.groupPosition(), a.option("MKSTREAM")
	s, err := lookup[*stream](c, a, key)
	switch {
	case err != nil:
		return nil, err
	case s == nil && !create:
		return nil, errGroupWithoutKey
	case s == nil:
		s = newStream()
		c.server.db.put(key, s)
	case s.groups[name] != nil:
		return nil, rejection("BUSYGROUP Consumer Group name already exists")
	}
	s.groups[name] = &group{db: c.server.db, stream: s, position: position(s), pending: newPendingList(), consumers: map[string]*consumer{}}
	return statusOK, nil
}

func xGroupDestroy(c *client, a *arguments) (any, error) {
	key, name := a.word(), a.word()
	s, err := lookup[*stream](c, a, key)
	if err != nil {
		return nil, err
	}
	if s == nil {
		return nil, errGroupWithoutKey
	}
	found := s.groups[name] != nil
	if found {
		c.server.db.used -= s.groups[name].size()
	}
	delete(s.groups, name)
	c.server.db.markChanged(key)
	return boolReply(found), nil
}

// groupOfStream is findGroup for the commands that have another error for a missing stream.
func groupOfStream(c *client, a *arguments, key, name string, noKey error) (*group, error) {
	if a.end() == nil && c.server.db.values[key] == nil {
		return nil, noKey
	}
	return findGroup(c, a, key, name)
}

func xGroupSetID(c *client, a *arguments) (any, error) {
	key, name, position := a.word(), a.word(), a.groupPosition()
	g, err := groupOfStream(c, a, key, name, errGroupWithoutKey)
	if err != nil {
		return nil, err
	}
	g.position = position(g.stream)
	return statusOK, nil
}

func xGroupCreateConsumer(c *client, a *arguments) (any, error) {
	key, name, member := a.word(), a.word(), a.word()
	g, err := groupOfStream(c, a, key, name, errGroupWithoutKey)
	if err != nil || g.consumers[member] != nil {
		return 0, err
	}
	g.consumer(member, c.server.db.now)
	return 1, nil
}

func xGroupDelConsumer(c *client, a *arguments) (any, error) {
	key, name, member := a.word(), a.word(), a.word()
	g, err := groupOfStream(c, a, key, name, errGroupWithoutKey)
	if err != nil || g.consumers[member] == nil {
		return 0, err
	}
	pending := g.consumers[member].pending.Items()
	for _, p := range pending {
		g.acknowledge(p.id)
	}
	delete(g.consumers, member)
	return len(pending), nil
}

// describeSorted returns a list with an element for each item, in the order of the names.
func describeSorted[T any](items map[string]T, describe func(name string, item T) any) (reply []any) {
	for _, name := range slices.Sorted(maps.Keys(items)) {
		reply = append(reply, describe(name, items[name]))
	}
	return reply
}

func xInfoGroups(c *client, a *arguments) (any, error) {
	s, err := existingStream(c, a, a.word())
	if err != nil {
		return nil, err
	}
	return describeSorted(s.groups, func(name string, g *group) any {
		return []any{"name", name, "consumers", len(g.consumers), "pending", g.pending.Len(), "last-delivered-id", g.position.String()}
	}), nil
}

func xInfoConsumers(c *client, a *arguments) (any, error) {
	key, name := a.word(), a.word()
	g, err := groupOfStream(c, a, key, name, errNoKey)
	if err != nil {
		return nil, err
	}
	return describeSorted(g.consumers, func(name string, member *consumer) any {
		return []any{"name", name, "pending", member.pending.Len(), "idle", max(c.server.db.now-member.seen, 0)}
	}), nil
}

// These are the commands that list and claim pending entries.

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
	// owner is created and marked as seen even if it gets no entry, as in Redis 7.2 and later.
	owner *consumer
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
	p := pendingEntry{id: id, owner: cl.owner, delivered: now, deliveries: 1}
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

// attemptsPerClaim is the number of pending entries that XAUTOCLAIM looks at for each one of its COUNT.
const attemptsPerClaim = 10

func xAutoClaim(c *client, a *arguments) (any, error) {
	key, name, member := a.word(), a.word(), a.word()
	cl := claim{minIdle: a.integer(), deliveries: -1}
	from, count := a.low(), a.integerOption("COUNT", 100)
	cl.justID = a.option("JUSTID")
	if count < 1 || count > noLimit/attemptsPerClaim {
		a.fail(rejection("ERR COUNT must be > 0"))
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
