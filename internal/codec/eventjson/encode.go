package eventjson

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"unicode/utf8"
)

// Encode returns v as JSON, or an error if the JSON would lack a part of v. Every Go value that evtlog
// stores for an application passes through Encode.
func Encode(v any) (string, error) {
	// encoding/json calls methods with a pointer receiver only on addressable values.
	pointer := reflect.ValueOf(&v)
	if v != nil {
		pointer = reflect.New(reflect.TypeOf(v))
		pointer.Elem().Set(reflect.ValueOf(v))
	}
	text, err := encodeJSON(pointer.Interface())
	if err != nil {
		return "", err
	}
	if err := checkLossless(pointer, 0); err != nil {
		return "", within(reflect.TypeOf(v).String(), err)
	}
	return text, nil
}

func encodeJSON(v any) (string, error) {
	var text strings.Builder
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return "", err
	}
	event := strings.TrimSuffix(text.String(), "\n")
	return event, checkText(event)
}

// lostFieldError names a field whose value cannot be read back from the JSON.
type lostFieldError struct{ path, remedy string }

func (e *lostFieldError) Error() string { return "JSON would lose " + e.path + "; " + e.remedy }

// within prepends parent to the path in err, if err has a path.
func within(parent string, err error) error {
	if lost, ok := errors.AsType[*lostFieldError](err); ok {
		lost.path = parent + lost.path
	}
	return err
}

// maxCheckDepth bounds the recursion of checkLossless, because a value may contain a cycle in a
// field that encoding/json skips.
const maxCheckDepth = 64

// checkLossless returns an error if encoding/json would silently drop or alter a part of v.
func checkLossless(v reflect.Value, depth int) error {
	switch {
	case !v.IsValid() || depth > maxCheckDepth:
		return nil
	case v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface:
		return checkLossless(v.Elem(), depth+1)
	case mayHaveMethods(v.Type()) && isMarshaler(reflect.PointerTo(v.Type())):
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
	for _, f := range fieldsOf(v.Type()) {
		value, err := v.FieldByIndexErr(f.index)
		if err != nil { // the field belongs to an embedded pointer that is nil
			continue
		}
		if f.isLost == nil {
			err = checkLossless(value, depth+1)
		} else if f.isLost(value) {
			err = &lostFieldError{remedy: f.remedy}
		}
		if err != nil {
			return within(f.path, err)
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
			return within("[]", err)
		}
	}
	return nil
}

func checkText(s string) error {
	if !utf8.ValidString(s) {
		return fmt.Errorf("string %.40q is not valid UTF-8; use []byte for binary values", s)
	}
	return nil
}

// checkMarshaler checks a value whose type has a MarshalJSON or MarshalText method. It fails if
// encoding/json cannot call the method, or if the method is promoted from an embedded field and
// hides the other fields.
func checkMarshaler(v reflect.Value) error {
	if !v.CanAddr() && !isMarshaler(v.Type()) {
		return fmt.Errorf("JSON ignores the marshal method of a %s in a map or an interface; use *%[1]s", v.Type())
	}
	if v.Kind() != reflect.Struct {
		return nil
	}
	needed, embedded := 0, ""
	for f, value := range v.Fields() {
		if !isOmitted(f) && (f.IsExported() || f.Anonymous || hasValue(value)) {
			needed++
		}
		if f.Anonymous && v.NumField() > 1 && sameJSON(v, value) {
			embedded = f.Name
		}
	}
	if embedded != "" && needed > 1 {
		return fmt.Errorf("%s would be encoded as its embedded %s and lose its other fields; name the embedded field", v.Type(), embedded)
	}
	return nil
}

// sameJSON reports whether an embedded field has its own marshaler, and produces the same JSON as
// the whole struct.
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

// mayHaveMethods is false for types such as int and []string. It is much cheaper than isMarshaler.
func mayHaveMethods(t reflect.Type) bool { return t.Kind() == reflect.Struct || t.PkgPath() != "" }

func isMarshaler(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}
