package entity

import "maps"

// Map is an ordinary Go map that evtlog can copy quickly. Use it for a map in an entity's state that
// holds thousands of structs, because every command copies the state.
//
// Copying is fast if K and V contain no map, slice, pointer or interface; strings and [time.Time] are
// fine. Any other Map is copied correctly, but entry by entry. To name a Map type, declare an alias
// (type Units = entity.Map[int, Unit]), because a defined type is also copied entry by entry.
type Map[K comparable, V any] map[K]V

func (m Map[K, V]) shallowCopy() any { return maps.Clone(m) }

// cloneMap returns a shallow copy of a [Map] or of a common map of scalars, and nil for any other map.
// maps.Clone is much faster than reflection, but needs to know the map's type at compile time.
func cloneMap(m any) any {
	if m, ok := m.(interface{ shallowCopy() any }); ok {
		return m.shallowCopy()
	}
	if copied := cloneScalarMap[string](m); copied != nil {
		return copied
	}
	return cloneScalarMap[int](m)
}

func cloneScalarMap[K comparable](m any) any {
	switch m := m.(type) {
	case map[K]bool:
		return maps.Clone(m)
	case map[K]int:
		return maps.Clone(m)
	case map[K]int64:
		return maps.Clone(m)
	case map[K]float64:
		return maps.Clone(m)
	case map[K]string:
		return maps.Clone(m)
	case map[K]struct{}:
		return maps.Clone(m)
	}
	return nil
}
