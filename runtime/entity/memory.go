package entity

import (
	"reflect"
	"unsafe"

	"github.com/evtlog/evtlog"
)

// After each turn, an entity reports its estimated size to the runtime's budget (entitylog.Memory). If the
// budget is exceeded, idle entities are evicted. A busy entity is never evicted, so no call fails for that reason.

const (
	// actorBytes estimates an entity's actor, mailbox and queue.
	actorBytes = 2000
	// A state is measured again after one event for every valuesPerEvent values that the last
	// measurement visited, but at the latest after maxUnmeasuredEvents, or when the key has a quarter more events.
	valuesPerEvent      = 4
	maxUnmeasuredEvents = 32
)

// stateSize estimates the size of a state. The zero value means that the state must be measured.
type stateSize struct {
	// bytes is the measured size, plus the size of the records that were applied since.
	bytes int
	// eventsLeft is the number of events until the next measurement.
	eventsLeft int
}

func (s *stateSize) include(record evtlog.Record) {
	s.bytes += evtlog.Size(record.Fields)
	s.eventsLeft--
}

// estimateBytes returns the approximate memory of the entity.
func (h *history[S, E]) estimateBytes() int64 {
	if h.size.eventsLeft <= 0 {
		var m meter
		m.add(reflect.ValueOf(h.state).Elem())
		if !h.tombstone.Through.IsZero() {
			m.add(reflect.ValueOf(&h.tombstone).Elem())
		}
		events := min(1+m.values/valuesPerEvent, maxUnmeasuredEvents, 1+int(h.count/4))
		h.size = stateSize{bytes: int(unsafe.Sizeof(*h.state)) + m.bytes, eventsLeft: events}
	}
	bytes := actorBytes + h.size.bytes + h.requests.bytes()
	for _, c := range h.causes {
		bytes += int(unsafe.Sizeof(*c)) + (cap(c.Recent.IDs)+cap(c.scanned.IDs))*int(unsafe.Sizeof(evtlog.ID{}))
	}
	return int64(bytes)
}

// A meter adds up the memory that values refer to. It counts a string each time that the string occurs.
type meter struct {
	bytes int
	// values is the number of values visited, and thus the cost of the measurement.
	values int
	seen   map[reference]bool
}

// add counts what v refers to, but not v itself.
func (m *meter) add(v reflect.Value) {
	m.values++
	if v.Kind() == reflect.String {
		m.bytes += v.Len()
		return
	}
	if isSelfContained(v.Type()) {
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		for _, i := range layoutOf(v.Type()).measuredFields {
			m.add(v.Field(i))
		}
	case reflect.Array:
		m.addElements(v)
	case reflect.Interface:
		if !v.IsNil() {
			m.addTarget(v)
		}
	case reflect.Pointer, reflect.Slice, reflect.Map:
		m.addReference(v)
	}
}

// addReference counts each pointer, slice and map once, which also ends a cycle.
func (m *meter) addReference(v reflect.Value) {
	ref := referenceOf(v)
	if v.IsNil() || m.seen[ref] {
		return
	}
	if m.seen == nil {
		m.seen = map[reference]bool{}
	}
	m.seen[ref] = true
	switch v.Kind() {
	case reflect.Pointer:
		m.addTarget(v)
	case reflect.Slice:
		m.bytes += int(ref.to - ref.from)
		m.addElements(v)
	case reflect.Map:
		m.addMap(v)
	}
}

func (m *meter) addTarget(v reflect.Value) {
	m.bytes += int(v.Elem().Type().Size())
	m.add(v.Elem())
}

func (m *meter) addElements(list reflect.Value) {
	if isSelfContained(list.Type().Elem()) {
		return
	}
	for i := range list.Len() {
		m.add(list.Index(i))
	}
}

func (m *meter) addMap(v reflect.Value) {
	// Go allocates at least eight slots, and on average a third of a larger map's slots are empty.
	const headerBytes, minSlots = 48, 8
	key, element := v.Type().Key(), v.Type().Elem()
	m.bytes += headerBytes + max(v.Len()*3/2, minSlots)*int(1+key.Size()+element.Size())
	if isSelfContained(key) && isSelfContained(element) {
		return
	}
	for entries := v.MapRange(); entries.Next(); {
		m.add(entries.Key())
		m.add(entries.Value())
	}
}

// isSelfContained reports whether the values of a type have no memory of their own elsewhere.
func isSelfContained(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.String:
		return false
	case reflect.Array:
		return isSelfContained(t.Elem())
	case reflect.Struct:
		return len(layoutOf(t).measuredFields) == 0
	}
	return layoutOf(t).plain
}

// resize records the size of an entity. If the entity has grown, resize may evict idle entities, and qs.mu
// must not be held.
func (qs *queues[S, E]) resize(q *queue[S, E], bytes int64) {
	growth := bytes - q.bytes.Swap(bytes)
	if growth != 0 {
		qs.bytes.Add(growth)
		qs.memory.Add(growth)
	}
	if growth > 0 {
		qs.memory.Reclaim()
	}
}

// releaseMemory returns the stream's part of the budget. Call it after close, once all turns have ended.
func (qs *queues[S, E]) releaseMemory() {
	qs.memory.Leave(qs)
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, q := range qs.byKey {
		qs.resize(q, 0)
	}
}

// Bytes implements entitylog.MemoryUser.
func (qs *queues[S, E]) Bytes() int64 { return qs.bytes.Load() }

// Evict implements entitylog.MemoryUser.
func (qs *queues[S, E]) Evict() bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if qs.idle.Len() == 0 {
		return false
	}
	qs.root.Stop(qs.evictOldest()) // only sends a message
	return true
}
