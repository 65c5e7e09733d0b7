package eventjson

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// field is a field of a struct, or of a struct that is embedded in it.
type field struct {
	index []int
	path  string
	// name is the name of the JSON member, or "" if the field is unexported. tagged is true if a tag sets the name.
	name   string
	tagged bool
	// isLost reports whether JSON loses a value of the field, and remedy tells the user what to do then.
	// isLost is nil for an ordinary field.
	isLost func(reflect.Value) bool
	remedy string
}

// fieldCache caches the results of fieldsOf by type, because reflect allocates for each field that it inspects.
var fieldCache sync.Map

// fieldsOf returns the fields of a struct whose values must be stored.
func fieldsOf(t reflect.Type) []field {
	if known, ok := fieldCache.Load(t); ok {
		return known.([]field)
	}
	fields := flatten(t, field{}, nil)
	for i, f := range fields {
		if slices.ContainsFunc(fields, f.isHiddenBy) {
			fields[i].isLost, fields[i].remedy = hasValue, "give each field its own JSON name"
		}
	}
	fieldCache.Store(t, fields)
	return fields
}

// flatten lists the fields of t, which is the type of parent. outer contains the structs that embed t.
func flatten(t reflect.Type, parent field, outer []reflect.Type) (fields []field) {
	if slices.Contains(outer, t) {
		return nil
	}
	for declared := range t.Fields() {
		if isOmitted(declared) || IsMessageCache(t, declared) {
			continue
		}
		tagName, _, _ := strings.Cut(declared.Tag.Get("json"), ",")
		f := field{index: slices.Concat(parent.index, declared.Index), path: parent.path + "." + declared.Name, tagged: tagName != ""}
		embedded := embeddedStruct(declared)
		if embedded != nil && !f.tagged {
			fields = append(fields, flatten(embedded, f, append(outer, t))...)
			continue
		}
		if declared.IsExported() || embedded != nil {
			f.name = cmp.Or(tagName, declared.Name)
		}
		if IsMessage(t) {
			f.isLost, f.remedy = messageLoss(declared)
		} else if f.name == "" {
			f.isLost, f.remedy = hasValue, `export the field, tag it json:"-", or use a type with MarshalJSON and UnmarshalJSON`
		}
		fields = append(fields, f)
	}
	return fields
}

// embeddedStruct returns the struct that a field embeds, directly or as a pointer, or nil.
func embeddedStruct(f reflect.StructField) reflect.Type {
	t := f.Type
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if !f.Anonymous || t.Kind() != reflect.Struct {
		return nil
	}
	return t
}

// isHiddenBy applies the rule of encoding/json for two fields with one name: the less deeply embedded field
// wins, then the tagged field, and otherwise both are dropped.
func (f field) isHiddenBy(other field) bool {
	if f.name == "" || f.name != other.name || f.path == other.path {
		return false
	}
	if len(f.index) != len(other.index) {
		return len(other.index) < len(f.index)
	}
	return other.tagged || !f.tagged
}

func isOmitted(f reflect.StructField) bool { return f.Tag.Get("json") == "-" }

func hasValue(v reflect.Value) bool {
	if v.Kind() == reflect.Slice || v.Kind() == reflect.Map {
		return v.Len() > 0
	}
	return !v.IsZero()
}
