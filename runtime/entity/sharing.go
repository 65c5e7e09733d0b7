package entity

import (
	"cmp"
	"reflect"
	"slices"
)

// span is the memory of a pointer's target, of a slice's elements, or of a map.
type span struct{ from, to uintptr }

// sharesParts reports whether two ways lead to one part of a state, as with a pointer to an element of its
// slice. JSON makes two parts of that, and a later event would change only one. The state has no cycle.
func sharesParts(state any) bool {
	spans := addSpans(nil, reflect.ValueOf(state))
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	for i := 1; i < len(spans); i++ {
		if spans[i].from < spans[i-1].to {
			return true
		}
	}
	return false
}

// addSpans adds the memory that v refers to. A type that decodes itself is responsible for its own parts.
func addSpans(spans []span, v reflect.Value) []span {
	if !v.IsValid() || decodesItself(v.Type()) {
		return spans
	}
	if size := referredBytes(v); size > 0 {
		spans = append(spans, span{v.Pointer(), v.Pointer() + size})
	}
	switch v.Kind() {
	case reflect.Pointer:
		return addSpans(spans, v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			spans = addSpans(spans, field)
		}
	case reflect.Map, reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() <= reflect.Complex128 { // numbers refer to nothing
			return spans
		}
		for _, element := range v.Seq2() {
			spans = addSpans(spans, element)
		}
	}
	return spans
}

// referredBytes returns the size of the memory that v refers to directly. A map counts as one byte.
func referredBytes(v reflect.Value) uintptr {
	switch {
	case v.Kind() == reflect.Slice:
		return uintptr(v.Len()) * v.Type().Elem().Size()
	case v.Kind() == reflect.Pointer && !v.IsNil():
		return v.Type().Elem().Size()
	case v.Kind() == reflect.Map && !v.IsNil():
		return 1
	}
	return 0
}
