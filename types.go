package evtlog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"unicode/utf8"
)

// TypeField is the name of the field that has the type of a record's event. See [Types].
const TypeField = "type"

// Type returns the value of the first field named [TypeField], or "" if the record has no such field.
func (r Record) Type() string {
	name, _ := r.Get(TypeField)
	return name
}

// Types names the types of the events in a stream. Writers, handlers and entities share it. E is an
// interface that all the types implement, or any. Only the type of each value counts:
//
//	var events = evtlog.Types[Event]{"placed": Placed{}, "paid": Paid{}}
//
// The name is stored in each record, so keep it if you rename the Go type. Each type has one name.
// Paid and *Paid are two types: an event is written and read in the form that the map has.
// Types is safe for concurrent use if the map does not change.
type Types[E any] map[string]E

// Check returns a [*ConfigError] if t is empty, if a name is empty or not UTF-8, if a value is a
// nil interface, or if a type has two names.
func (t Types[E]) Check() error {
	if len(t) == 0 {
		return &ConfigError{Field: "Types", Reason: "it has no type", Hint: `name each type of event, as in {"paid": Paid{}}`}
	}
	for _, name := range slices.Sorted(maps.Keys(t)) {
		if err := t.checkName(name); err != nil {
			return err
		}
		if _, err := t.nameOf(t[name]); err != nil {
			return err
		}
	}
	return nil
}

func (t Types[E]) checkName(name string) error {
	if name == "" || !utf8.ValidString(name) {
		return &ConfigError{Field: fmt.Sprintf("Types[%q]", name), Reason: "the name is empty or not UTF-8", Hint: "choose another"}
	}
	if any(t[name]) == nil {
		return &ConfigError{Field: fmt.Sprintf("Types[%q]", name), Reason: "nil has no type", Hint: "give a value such as Paid{}"}
	}
	return nil
}

// nameOf returns the one name of the event's type.
func (t Types[E]) nameOf(event E) (string, error) {
	var names []string
	for name, sample := range t {
		if reflect.TypeOf(sample) == reflect.TypeOf(event) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return "", fmt.Errorf("evtlog: marshal %T: %w; add it to the Types, in which a pointer and its value are two types", event, ErrUnknownType)
	}
	if len(names) > 1 {
		slices.Sort(names)
		return "", &ConfigError{Field: "Types", Reason: fmt.Sprintf("%T has the names %q", event, names), Hint: "declare a Go type for each name"}
	}
	return names[0], t.checkName(names[0])
}

// Marshal returns the fields of one record: [TypeField] with the name of the event's type, and
// [DataField] as [Marshal] encodes it. The error wraps [ErrUnknownType] if t lacks the type.
// A nil event is an error too.
func (t Types[E]) Marshal(event E) ([]Field, error) {
	if isNil(event) {
		return nil, fmt.Errorf("evtlog: marshal %T: the event is nil; give a value of one of the Types", event)
	}
	name, err := t.nameOf(event)
	if err != nil {
		return nil, err
	}
	data, err := Marshal(event)
	if err != nil {
		return nil, err
	}
	return append([]Field{F(TypeField, name)}, data...), nil
}

// Unmarshal returns the event of a record as a new value of the type that the record names. It decodes
// as [Record.Unmarshal] does. The error wraps [ErrUnknownType] if t lacks that name. A record that
// names no type is another error, because it may be an event that the reader needs.
func (t Types[E]) Unmarshal(r Record) (E, error) {
	var none E
	name := r.Type()
	if name == "" {
		return none, fmt.Errorf("evtlog: unmarshal record %s: it has no field %q; append events with Types.Marshal, or read them with Typed or Record.Unmarshal", r.ID, TypeField)
	}
	sample, known := t[name]
	if !known {
		return none, fmt.Errorf("evtlog: unmarshal record %s: %w %.80q; add it to the Types", r.ID, ErrUnknownType, name)
	}
	if err := t.checkName(name); err != nil {
		return none, err
	}
	target := reflect.New(reflect.TypeOf(sample))
	if err := r.Unmarshal(target.Interface()); err != nil {
		return none, err
	}
	event, _ := reflect.TypeAssert[E](target.Elem()) // it has the type of sample
	if isNil(event) {
		return none, fmt.Errorf("evtlog: unmarshal record %s into %T: the event is null; read it with Get", r.ID, sample)
	}
	return event, nil
}

// isNil reports whether v is a nil interface or a nil pointer.
func isNil(v any) bool {
	value := reflect.ValueOf(v)
	return !value.IsValid() || value.Kind() == reflect.Pointer && value.IsNil()
}

// Handler returns a [Handler] that calls handle with the event of each record. It acknowledges a
// record of another type without a call, so a group may know only the types that it needs. A record
// that names no type, or does not decode, is dead-lettered at once.
//
// Handler panics if [Types.Check] fails, because such a handler would skip or dead-letter good records.
func (t Types[E]) Handler(handle func(ctx context.Context, d Delivery, event E) error) Handler {
	if err := t.Check(); err != nil {
		panic(err)
	}
	return func(ctx context.Context, d Delivery) error {
		event, err := t.Unmarshal(d.Record)
		if errors.Is(err, ErrUnknownType) {
			return nil
		}
		if err != nil {
			return Dead(err.Error())
		}
		return handle(ctx, d, event)
	}
}
