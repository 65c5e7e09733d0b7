package memredis

import (
	"maps"
	"slices"
	"strconv"
)

// This file implements the commands for hashes and sets. As in Redis, removing the last member
// deletes the key.

type (
	hash map[string]string
	set  map[string]struct{}
)

// reply returns the value of a field, or nil.
func (h hash) reply(field string) any {
	if value, found := h[field]; found {
		return value
	}
	return nil
}

func hGet(c *client, a *arguments) (any, error) {
	key, field := a.word(), a.word()
	h, err := lookup[hash](c, a, key)
	return h.reply(field), err
}

func hmGet(c *client, a *arguments) (any, error) {
	key, fields := a.word(), a.rest()
	h, err := lookup[hash](c, a, key)
	values := make([]any, len(fields))
	for i, field := range fields {
		values[i] = h.reply(field)
	}
	return values, err
}

func hExists(c *client, a *arguments) (any, error) {
	key, field := a.word(), a.word()
	h, err := lookup[hash](c, a, key)
	return boolReply(h.reply(field) != nil), err
}

func hKeys(c *client, a *arguments) (any, error) {
	h, err := lookup[hash](c, a, a.word())
	return slices.Sorted(maps.Keys(h)), err
}

func hLen(c *client, a *arguments) (any, error) {
	h, err := lookup[hash](c, a, a.word())
	return len(h), err
}

func hStrLen(c *client, a *arguments) (any, error) {
	key, field := a.word(), a.word()
	h, err := lookup[hash](c, a, key)
	return len(h[field]), err
}

func hSet(c *client, a *arguments) (any, error) {
	key, pairs := a.word(), a.pairs()
	h, err := lookup[hash](c, a, key)
	if err != nil {
		return nil, err
	}
	if h == nil {
		h = hash{}
		c.server.db.put(key, h)
	}
	before := len(h)
	for pair := range slices.Chunk(pairs, 2) {
		putMember(c.server.db, h, pair[0], pair[1])
	}
	return len(h) - before, nil
}

func hIncrBy(c *client, a *arguments) (any, error) {
	key, field, by := a.word(), a.word(), a.integer()
	h, err := lookup[hash](c, a, key)
	if err != nil {
		return nil, err
	}
	value, found := h[field]
	if !found {
		value = "0"
	}
	sum, err := increment(value, by)
	if err != nil {
		return nil, err
	}
	if h == nil {
		h = hash{}
		c.server.db.put(key, h)
	}
	putMember(c.server.db, h, field, strconv.FormatInt(sum, 10))
	return sum, nil
}

func hDel(c *client, a *arguments) (any, error) { return deleteMembers[hash](c, a) }

func sRem(c *client, a *arguments) (any, error) { return deleteMembers[set](c, a) }

func deleteMembers[M ~map[string]V, V any](c *client, a *arguments) (any, error) {
	key, members := a.word(), a.rest()
	m, err := lookup[M](c, a, key)
	if err != nil {
		return nil, err
	}
	before := len(m)
	for _, member := range members {
		removeMember(c.server.db, m, member)
	}
	if len(m) == 0 {
		c.server.db.delete(key)
	}
	return before - len(m), nil
}

func sAdd(c *client, a *arguments) (any, error) {
	key, members := a.word(), a.rest()
	s, err := lookup[set](c, a, key)
	if err != nil {
		return nil, err
	}
	if s == nil {
		s = set{}
		c.server.db.put(key, s)
	}
	before := len(s)
	for _, member := range members {
		putMember(c.server.db, s, member, struct{}{})
	}
	return len(s) - before, nil
}

func sUnion(c *client, a *arguments) (any, error) {
	union := set{}
	for _, key := range a.rest() {
		s, err := lookup[set](c, a, key)
		if err != nil {
			return nil, err
		}
		maps.Copy(union, s)
	}
	return slices.Sorted(maps.Keys(union)), a.end()
}
