package entitylog

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

// MemoryShare limits a runtime's entities to 1/MemoryShare of the memory that the process may use. The
// share is small because Go's heap grows to twice its live data, and the in-process Redis takes a quarter.
const MemoryShare = 8

// Memory is the budget that the active entities of all streams share. It is safe for concurrent use.
type Memory struct {
	// Limit is the budget in bytes. It must not change while entities are running.
	Limit int64

	used atomic.Int64
	// users is the set of MemoryUser values.
	users sync.Map
}

// A MemoryUser represents the entities of one stream.
type MemoryUser interface {
	// Bytes returns the estimated size of the active entities.
	Bytes() int64
	// Evict evicts the least recently used idle entity, and reports whether there was one.
	Evict() bool
}

// Join lets Reclaim evict the entities of u. It may be called more than once.
func (m *Memory) Join(u MemoryUser) { m.users.Store(u, nil) }

// Leave undoes Join.
func (m *Memory) Leave(u MemoryUser) { m.users.Delete(u) }

// Add records that an entity has grown, or has shrunk if bytes is negative.
func (m *Memory) Add(bytes int64) { m.used.Add(bytes) }

// Reclaim evicts idle entities if the budget is exceeded. It begins with the stream that uses the most
// memory, and frees a little more than necessary, so that the streams are rarely compared. The caller must
// not hold a lock of any MemoryUser.
func (m *Memory) Reclaim() {
	if m.used.Load() <= m.Limit {
		return
	}
	type usage struct {
		user  MemoryUser
		bytes int64
	}
	var usages []usage
	for key := range m.users.Range {
		user := key.(MemoryUser)
		usages = append(usages, usage{user, user.Bytes()})
	}
	slices.SortFunc(usages, func(a, b usage) int { return cmp.Compare(b.bytes, a.bytes) })
	target := m.Limit - m.Limit/64
	for _, u := range usages {
		for hasIdle := true; hasIdle && m.used.Load() > target; {
			hasIdle = u.user.Evict()
		}
	}
}
