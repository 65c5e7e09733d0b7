package evtlog

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"sync"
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
	case v.Kind() == reflect.Struct:
		return checkStruct(v, depth)
	case isCollection(v.Type()):
		return checkCollection(v, depth)
	}
	return nil
}

func checkStruct(v reflect.Value, depth int) error {
	for _, i := range encodedFields(v.Type()) {
		if err := checkLossless(v.Field(i), depth+1); err != nil {
			return err
		}
	}
	return nil
}

// isCollection reports whether encoding/json encodes the elements of a type one by one.
func isCollection(t reflect.Type) bool {
	list := t.Kind() == reflect.Slice || t.Kind() == reflect.Array
	return t.Kind() == reflect.Map || list && t.Elem().Kind() != reflect.Uint8
}

func checkCollection(v reflect.Value, depth int) error {
	for key, value := range v.Seq2() {
		if err := checkLossless(key, depth+1); err != nil {
			return err
		}
		if err := checkLossless(value, depth+1); err != nil {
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

// encodedFieldsOf has the results of encodedFields by type, because reflect allocates for each field.
var encodedFieldsOf sync.Map

// encodedFields returns the indices of the fields of a struct that encoding/json encodes.
func encodedFields(t reflect.Type) []int {
	if known, ok := encodedFieldsOf.Load(t); ok {
		return known.([]int)
	}
	var indices []int
	for i := range t.NumField() {
		if isEncoded(t.Field(i)) {
			indices = append(indices, i)
		}
	}
	encodedFieldsOf.Store(t, indices)
	return indices
}

func isEncoded(f reflect.StructField) bool {
	return (f.IsExported() || f.Anonymous) && f.Tag.Get("json") != "-"
}

func isMarshaler(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}
