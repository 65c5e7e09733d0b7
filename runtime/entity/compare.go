package entity

import (
	"bytes"
	"cmp"
	"reflect"

	"github.com/evtlog/evtlog/internal/codec/eventjson"
)

// comparer compares an event with its decoded form, or a state with its replay.
type comparer struct {
	// states is false for events, in which fields tagged json:"-" and types that decode themselves are skipped.
	states bool
	// visited contains the pairs of references that have been compared, because a state may contain cycles.
	visited map[[2]reference]bool
}

// visit records a pair of values of one type, and reports whether they still need to be compared.
func (c *comparer) visit(original, rebuilt reflect.Value) bool {
	if !c.states {
		return !decodesItself(original.Type())
	}
	if referredBytes(original) == 0 {
		return true
	}
	pair := [2]reference{referenceOf(original), referenceOf(rebuilt)}
	isNew := pair[0] != pair[1] && !c.visited[pair]
	c.visited[pair] = true
	return isNew
}

// difference returns the path of the first part of original that rebuilt lacks. Nil and empty
// collections count as equal.
func (c *comparer) difference(original, rebuilt reflect.Value) (path string, differs bool) {
	if !original.IsValid() || !rebuilt.IsValid() {
		return "", original.IsValid() != rebuilt.IsValid()
	}
	if original.Type() != rebuilt.Type() {
		return "", true
	}
	needed := c.visit(original, rebuilt)
	if !needed {
		return "", false
	}
	switch original.Kind() {
	case reflect.Pointer, reflect.Interface:
		return c.difference(original.Elem(), rebuilt.Elem())
	case reflect.Struct:
		return c.structDifference(original, rebuilt)
	case reflect.Slice, reflect.Array:
		return c.listDifference(original, rebuilt)
	case reflect.Map:
		return c.mapDifference(original, rebuilt)
	case reflect.Func, reflect.Chan, reflect.UnsafePointer:
		return "", original.IsNil() != rebuilt.IsNil()
	case reflect.Float32, reflect.Float64:
		return "", cmp.Compare(original.Float(), rebuilt.Float()) != 0 // NaN equals NaN
	}
	return "", !original.Equal(rebuilt)
}

func (c *comparer) structDifference(original, rebuilt reflect.Value) (path string, differs bool) {
	for i := range original.NumField() {
		field := original.Type().Field(i)
		omitted := !c.states && field.Tag.Get("json") == "-"
		if omitted || eventjson.IsMessageCache(original.Type(), field) {
			continue
		}
		if path, differs := c.difference(original.Field(i), rebuilt.Field(i)); differs {
			return "." + field.Name + path, true
		}
	}
	return "", false
}

func (c *comparer) listDifference(original, rebuilt reflect.Value) (path string, differs bool) {
	if original.Len() != rebuilt.Len() {
		return "", true
	}
	if original.Type() == reflect.TypeFor[[]byte]() {
		return "", !bytes.Equal(original.Bytes(), rebuilt.Bytes())
	}
	for i := range original.Len() {
		if path, differs := c.difference(original.Index(i), rebuilt.Index(i)); differs {
			return "[]" + path, true
		}
	}
	return "", false
}

func (c *comparer) mapDifference(original, rebuilt reflect.Value) (path string, differs bool) {
	if original.Len() != rebuilt.Len() {
		return "", true
	}
	for key, value := range original.Seq2() {
		restored := rebuilt.MapIndex(key)
		if !restored.IsValid() && mayChangeIdentity(key.Type()) {
			continue
		}
		if path, differs := c.difference(value, restored); differs {
			return "[]" + path, true
		}
	}
	return "", false
}

// mayChangeIdentity reports whether a rebuilt map key can differ from the original under == although it has the
// same meaning, like a pointer, or a time that has lost its monotonic clock reading.
func mayChangeIdentity(key reflect.Type) bool { return hasUnmarshaler(key) || !layoutOf(key).plain }

// decodesItself reports whether t has an unmarshal method that covers all of t. A method that may be
// promoted from an embedded field does not count, because it would restore only that field.
func decodesItself(t reflect.Type) bool {
	if !hasUnmarshaler(t) {
		return false
	}
	if t.Kind() != reflect.Struct {
		return true
	}
	for field := range t.Fields() {
		if field.Anonymous && hasUnmarshaler(field.Type) {
			return false
		}
	}
	return true
}
