package memredis

import (
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/tidwall/btree"
)

// group is a consumer group.
type group struct {
	db     *database
	stream *stream
	// position is the last delivered ID.
	position  entryID
	pending   pendingList
	consumers map[string]*consumer
}

type consumer struct {
	name string
	// seenAt is the time of its last read or claim, in Unix milliseconds.
	seenAt  int64
	pending pendingList
}

// pendingEntry is an entry that was delivered but not acknowledged. The same value is in the
// pending lists of both the group and the owning consumer.
type pendingEntry struct {
	id    entryID
	owner *consumer
	// deliveredAt is the time of the last delivery, in Unix milliseconds.
	deliveredAt, deliveries int64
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
	g.consumers[name].seenAt = now
	return g.consumers[name]
}

// assign makes an entry pending, in place of an earlier delivery.
func (g *group) assign(p pendingEntry) {
	g.acknowledge(p.id)
	g.pending.Set(&p)
	p.owner.pending.Set(&p)
	g.db.usedBytes += pendingOverhead
}

// acknowledge removes an entry from the pending lists, and reports whether it was pending.
func (g *group) acknowledge(id entryID) bool {
	p, found := g.pending.Delete(&pendingEntry{id: id})
	if found {
		p.owner.pending.Delete(p)
		g.db.usedBytes -= pendingOverhead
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
		g.assign(pendingEntry{id: e.id, owner: owner, deliveredAt: now, deliveries: 1})
		g.position = e.id
		bytes += e.size()
		if bytes >= maxBytes {
			return entriesReply(entries[:i+1])
		}
	}
	return entriesReply(entries)
}

// deliverPending redelivers up to count of a consumer's pending entries. An entry that was deleted
// from the stream is returned without fields, and its delivery count is unchanged.
func (g *group) deliverPending(owner *consumer, after entryID, count, now int64) (reply []any) {
	owner.pending.Ascend(&pendingEntry{id: after}, func(p *pendingEntry) bool {
		if p.id == after {
			return true
		}
		if e, found := g.stream.find(p.id); found {
			p.deliveredAt = now
			p.deliveries++
			reply = append(reply, e.reply())
		} else {
			reply = append(reply, []any{p.id.String(), nullList{}})
		}
		return int64(len(reply)) < count
	})
	return reply
}

// findGroup is like lookup, but returns a group. It fails with NOGROUP if the stream or group is
// missing.
func findGroup(c *client, a *arguments, key, name string) (*group, error) {
	s, err := lookup[*stream](c, a, key)
	if err != nil {
		return nil, err
	}
	if s == nil || s.groups[name] == nil {
		return nil, errorReply(fmt.Sprintf("NOGROUP No such key '%s' or consumer group '%s'", key, name))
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
	if err != nil {
		return 0, err
	}
	if s == nil || s.groups[name] == nil {
		return 0, nil
	}
	acknowledged := 0
	for _, id := range ids {
		acknowledged += boolReply(s.groups[name].acknowledge(id))
	}
	return acknowledged, nil
}

const errGroupWithoutKey errorReply = "ERR The XGROUP subcommand requires the key to exist."

// groupPosition reads an ID or $, and returns the position that it means in a stream.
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
		return nil, errorReply("BUSYGROUP Consumer Group name already exists")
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
		c.server.db.usedBytes -= s.groups[name].size()
	}
	delete(s.groups, name)
	c.server.db.markChanged(key)
	return boolReply(found), nil
}

// groupOfStream is like findGroup, but returns noKey if the stream is missing.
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
	if err != nil {
		return 0, err
	}
	if g.consumers[member] != nil {
		return 0, nil
	}
	g.consumer(member, c.server.db.now)
	return 1, nil
}

func xGroupDelConsumer(c *client, a *arguments) (any, error) {
	key, name, member := a.word(), a.word(), a.word()
	g, err := groupOfStream(c, a, key, name, errGroupWithoutKey)
	if err != nil {
		return 0, err
	}
	if g.consumers[member] == nil {
		return 0, nil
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
		return []any{"name", name, "pending", member.pending.Len(), "idle", max(c.server.db.now-member.seenAt, 0)}
	}), nil
}
