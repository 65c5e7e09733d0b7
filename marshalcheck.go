package evtlog

import (
	"encoding"
	"encoding/json"
	"fmt"
	"iter"
	"reflect"
	"unicode/utf8"
)

// checkedDepth ends the check of a value that has a cycle in a field that encoding/json skips.
const checkedDepth = 64

// checkLossless returns an error if encoding/json drops or replaces a part of v without one.
func checkLossless(v reflect.Value, depth int) error {
	switch {
	case !v.IsValid() || depth > checkedDepth:
		return nil
	case v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface:
		return checkLossless(v.Elem(), depth+1)
	case isMarshaler(reflect.PointerTo(v.Type())):
		return checkMarshaler(v)
	case v.Kind() == reflect.String:
		return checkText(v.String())
	}
	for part := range parts(v) {
		if err := checkLossless(part, depth+1); err != nil {
			return err
		}
	}
	return nil
}

func checkText(s string) error {
	if !utf8.ValidString(s) {
		return fmt.Errorf("the text %.40q is not UTF-8; use []byte for binary values", s)
	}
	return nil
}

// checkMarshaler checks a value of a type that has a method to encode it.
func checkMarshaler(v reflect.Value) error {
	if !v.CanAddr() && !isMarshaler(v.Type()) {
		return fmt.Errorf("a %s in a map or an interface is not encoded by its method; use *%[1]s", v.Type())
	}
	if v.Kind() != reflect.Struct {
		return nil
	}
	encoded, embedded := 0, ""
	for f, value := range v.Fields() {
		if isEncoded(f) {
			encoded++
		}
		if f.Anonymous && v.NumField() > 1 && sameJSON(v, value) {
			embedded = f.Name
		}
	}
	if embedded != "" && encoded > 1 {
		return fmt.Errorf("%s is encoded as its embedded %s, without its other fields; give the embedded field a name", v.Type(), embedded)
	}
	return nil
}

// sameJSON reports whether an embedded field encodes itself, and as the whole struct does.
func sameJSON(whole, field reflect.Value) bool {
	if whole.CanAddr() {
		whole = whole.Addr()
	}
	if field.CanAddr() && !isMarshaler(field.Type()) {
		field = field.Addr()
	}
	if !isMarshaler(field.Type()) || !whole.CanInterface() || !field.CanInterface() {
		return false
	}
	a, errA := encodeJSON(whole.Interface())
	b, errB := encodeJSON(field.Interface())
	return errA == nil && errB == nil && a == b
}

// parts yields the encoded fields of a struct, or the keys and elements of a collection.
func parts(v reflect.Value) iter.Seq[reflect.Value] {
	return func(yield func(reflect.Value) bool) {
		switch kind := v.Kind(); {
		case kind == reflect.Struct:
			for f, value := range v.Fields() {
				if isEncoded(f) && !yield(value) {
					return
				}
			}
		case kind == reflect.Map, (kind == reflect.Slice || kind == reflect.Array) && v.Type().Elem().Kind() != reflect.Uint8:
			for key, value := range v.Seq2() {
				if !yield(key) || !yield(value) {
					return
				}
			}
		}
	}
}

func isEncoded(f reflect.StructField) bool {
	return (f.IsExported() || f.Anonymous) && f.Tag.Get("json") != "-"
}

func isMarshaler(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}
