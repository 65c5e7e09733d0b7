// Package upcast converts events of old types to their current types. The root package uses it for
// handlers, and package entity for entities and views.
package upcast

import (
	"fmt"
	"reflect"
)

// Old is an event whose type has been replaced.
type Old[E any] interface{ Upcast() E }

// Declared reports whether t or *t has a method named Upcast, with any signature.
func Declared(t reflect.Type) bool {
	_, onValue := t.MethodByName("Upcast")
	_, onPointer := reflect.PointerTo(t).MethodByName("Upcast")
	return onValue || onPointer
}

// Latest calls Upcast until the event's type has no such method. Every result must have one of the
// registered types, because a reader's type switch would silently ignore any other type.
func Latest[E any](types map[string]E, event E) (E, error) {
	var none E
	for range len(types) { // a longer chain visits a type twice
		old, isOld := any(event).(Old[E])
		if !isOld {
			return event, nil
		}
		event = old.Upcast()
		if !isRegistered(types, event) {
			return none, fmt.Errorf("the Upcast method of %T returned a %T that is nil or not registered; return an event whose type is in Types (T and *T are different types)", old, event)
		}
	}
	return none, fmt.Errorf("the Upcast method of %T is part of a cycle; the current type must neither declare nor embed that method", event)
}

func isRegistered[E any](types map[string]E, event E) bool {
	if value := reflect.ValueOf(event); value.Kind() == reflect.Pointer && value.IsNil() {
		return false
	}
	for _, sample := range types {
		if reflect.TypeOf(sample) == reflect.TypeOf(event) {
			return true
		}
	}
	return false
}
