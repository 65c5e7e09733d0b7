package eventjson

import (
	"encoding"
	"encoding/json"
	"reflect"
	"strings"
	"sync"
	"unicode"
)

// CopyFlat returns what [Decode] would make of the JSON of event, without decoding anything. ok is false unless event is
// a struct of integers, strings and booleans that JSON stores exactly. [Encode] must have accepted the event.
func CopyFlat(event reflect.Value) (copied reflect.Value, ok bool) {
	if !isFlat(event.Type()) {
		return reflect.Value{}, false
	}
	copied = reflect.New(event.Type()).Elem()
	copied.Set(event)
	for i := range copied.NumField() {
		if f := copied.Field(i); f.Kind() == reflect.String {
			f.SetString(strings.Clone(f.String())) // the string may be part of a large request
		}
	}
	return copied, true
}

// flatCache caches the results of isFlat by type.
var flatCache sync.Map

func isFlat(t reflect.Type) bool {
	if known, ok := flatCache.Load(t); ok {
		return known.(bool)
	}
	flat := t.Kind() == reflect.Struct && !hasOwnEncoding(reflect.PointerTo(t)) && hasOnlyScalars(t)
	flatCache.Store(t, flat)
	return flat
}

func hasOwnEncoding(t reflect.Type) bool {
	return isMarshaler(t) || t.Implements(reflect.TypeFor[json.Unmarshaler]()) || t.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

func hasOnlyScalars(t reflect.Type) bool {
	for f := range t.Fields() {
		kind := f.Type.Kind()
		isScalar := kind == reflect.String || reflect.Bool <= kind && kind <= reflect.Uint64
		hasMethods := reflect.PointerTo(f.Type).NumMethod() > 0
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if !f.IsExported() || !isScalar || hasMethods || strings.ContainsFunc(name, isSpecialInName) {
			return false
		}
	}
	return true
}

// isSpecialInName reports whether a character in a tag's name may make encoding/json ignore the name or the field.
func isSpecialInName(c rune) bool { return c != '_' && !unicode.IsLetter(c) && !unicode.IsDigit(c) }
