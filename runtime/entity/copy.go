package entity

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/evtlog/evtlog/internal/codec/eventjson"
)

// Commands change a copy of the state, whereas a rebuild applies all events to one value. Both must
// reach the same state, so a copy preserves which references are equal, and a state whose references
// overlap only in part is rejected. For the same reason, a state stays at the address where Apply saw
// it: after a move, a pointer to one of its own fields could no longer be recognized.

// mustCopy is deepCopy for the actor, which handles a state that cannot be copied like a panic in Apply.
func mustCopy[S any](state *S) *S {
	copied, err := deepCopy(state)
	if err != nil {
		panic(err)
	}
	return copied
}

// deepCopy copies a state, including its unexported fields. Even with an error, the copy has the same
// values as the state, but events must not be applied to it.
func deepCopy[S any](state *S) (*S, error) {
	copied := new(*state)
	if layoutOf(reflect.TypeFor[S]()).plain {
		return copied, nil
	}
	c := copier{copies: map[reference]reflect.Value{}}
	c.visited = append(c.visited, referenceOf(reflect.ValueOf(state)))
	c.detach(reflect.ValueOf(copied).Elem())
	if err := c.check(); err != nil {
		return copied, fmt.Errorf("cannot copy the state %s: %w", reflect.TypeFor[S](), err)
	}
	return copied, nil
}

// clipSlices removes the spare capacity of all slices in a state that was decoded from a snapshot, which lacks
// the elements beyond their lengths.
func clipSlices[S any](state *S) {
	c := copier{clipAll: true, copies: map[reference]reflect.Value{}}
	c.detach(reflect.ValueOf(state).Elem())
}

// reference identifies a pointer, slice or map.
type reference struct {
	// span includes a slice's spare capacity, because append writes there.
	span
	length int
	typ    reflect.Type
}

func referenceOf(v reflect.Value) reference {
	size, length := referredBytes(v), 0
	if v.Kind() == reflect.Slice {
		size, length = uintptr(v.Cap())*v.Type().Elem().Size(), v.Len()
	}
	return reference{span{v.Pointer(), v.Pointer() + size}, length, v.Type()}
}

// copier makes one deep copy.
type copier struct {
	// clipAll removes the spare capacity of every slice.
	clipAll bool
	copies  map[reference]reflect.Value
	// visited lists the distinct references that lead to at least one byte.
	visited []reference
	// uncopied is the type of a channel or an unsafe pointer that the copy shares with the state, or nil.
	uncopied reflect.Type
}

// detach replaces everything that the addressable value v refers to with a copy.
func (c *copier) detach(v reflect.Value) {
	layout := layoutOf(v.Type())
	if layout.plain {
		return
	}
	v = settable(v)
	switch v.Kind() {
	case reflect.Struct:
		for _, i := range layout.cacheFields {
			settable(v.Field(i)).SetZero()
		}
		for _, i := range layout.deepFields {
			c.detach(v.Field(i))
		}
	case reflect.Array:
		c.detachElements(v)
	default:
		if !v.IsNil() {
			v.Set(c.copyOf(v))
		}
	}
}

// settable returns the addressable value v in a form that can be set, even if v is an unexported field.
func settable(v reflect.Value) reflect.Value {
	if v.CanSet() {
		return v
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem()
}

func (c *copier) detachElements(list reflect.Value) {
	if layoutOf(list.Type().Elem()).plain {
		return
	}
	for i := range list.Len() {
		c.detach(list.Index(i))
	}
}

// copyOf copies an interface or a reference that is not nil.
func (c *copier) copyOf(v reflect.Value) reflect.Value {
	if v.Kind() == reflect.Interface {
		content := reflect.New(v.Elem().Type()).Elem()
		content.Set(v.Elem())
		c.detach(content)
		return content
	}
	ref := referenceOf(v)
	if copied, ok := c.copies[ref]; ok {
		return copied
	}
	if ref.from < ref.to {
		c.visited = append(c.visited, ref)
	}
	// Each method registers its copy before it descends, so that a cycle ends there.
	switch v.Kind() {
	case reflect.Pointer:
		return c.copyPointer(v, ref)
	case reflect.Slice:
		return c.copySlice(v, ref)
	case reflect.Map:
		return c.copyMap(v, ref)
	}
	c.uncopied = v.Type()
	return v
}

func (c *copier) copyPointer(v reflect.Value, ref reference) reflect.Value {
	copied := reflect.New(v.Type().Elem())
	c.copies[ref] = copied
	copied.Elem().Set(v.Elem())
	c.detach(copied.Elem())
	return copied
}

// copySlice copies a slice up to its length. If elements remain beyond the length, the copy is clipped, so that
// reslicing panics instead of finding zeros where a replay finds those elements. Unused capacity is kept, so
// that append shares an array exactly when it does in a replay.
func (c *copier) copySlice(v reflect.Value, ref reference) reflect.Value {
	capacity := v.Cap()
	if c.clipAll || !isAllZero(v.Slice(v.Len(), v.Cap())) {
		capacity = v.Len()
	}
	copied := reflect.MakeSlice(v.Type(), v.Len(), capacity)
	c.copies[ref] = copied
	reflect.Copy(copied, v)
	c.detachElements(copied)
	return copied
}

// isAllZero reports whether the memory of a slice's elements contains only zero bytes.
func isAllZero(list reflect.Value) bool {
	memory := unsafe.Slice((*byte)(list.UnsafePointer()), referredBytes(list))
	return bytes.Count(memory, []byte{0}) == len(memory)
}

func (c *copier) copyMap(v reflect.Value, ref reference) reflect.Value {
	t := v.Type()
	plainEntries := layoutOf(t.Key()).plain && layoutOf(t.Elem()).plain
	if plainEntries {
		if copied := reflect.ValueOf(cloneMap(v.Interface())); copied.IsValid() {
			c.copies[ref] = copied
			return copied
		}
	}
	copied := reflect.MakeMapWithSize(t, v.Len())
	c.copies[ref] = copied
	key, value := reflect.New(t.Key()).Elem(), reflect.New(t.Elem()).Elem()
	for entries := v.MapRange(); entries.Next(); {
		key.SetIterKey(entries)
		value.SetIterValue(entries)
		if !plainEntries {
			c.detach(key)
			c.detach(value)
		}
		copied.SetMapIndex(key, value)
	}
	return copied
}

// check returns an error if the finished copy would not behave like the original.
func (c *copier) check() error {
	if c.uncopied != nil {
		return fmt.Errorf("it contains a value of type %s; keep only data in the state", c.uncopied)
	}
	slices.SortFunc(c.visited, func(a, b reference) int { return cmp.Compare(a.from, b.from) })
	for i := 1; i < len(c.visited); i++ {
		if a, b := c.visited[i-1], c.visited[i]; b.from < a.to {
			return fmt.Errorf("a %s and a %s overlap in memory; in Apply, store an index instead of a pointer to an element or field, and use slices.Clone to keep a part of a slice", a.typ, b.typ)
		}
	}
	return nil
}

// layout describes which parts of a type need a deep copy.
type layout struct {
	// plain is true if an assignment is enough to copy a value.
	plain bool
	// deepFields contains the indices of a struct's fields that are not plain.
	deepFields []int
	// cacheFields contains the indices of a protobuf message's caches, which are zero in a copy. proto.Clone
	// would not preserve which pointers to nested messages are equal.
	cacheFields []int
	// measuredFields is like deepFields, but includes the fields that contain strings.
	measuredFields []int
}

// layouts caches the results of layoutOf by type.
var layouts sync.Map

func layoutOf(t reflect.Type) layout {
	if known, ok := layouts.Load(t); ok {
		return known.(layout)
	}
	l := newLayout(t)
	layouts.Store(t, l)
	return l
}

func newLayout(t reflect.Type) layout {
	if isImmutable(t) {
		return layout{plain: true}
	}
	switch t.Kind() {
	case reflect.Map, reflect.Slice, reflect.Pointer, reflect.Interface, reflect.Chan, reflect.UnsafePointer:
		return layout{}
	case reflect.Array:
		return layout{plain: layoutOf(t.Elem()).plain}
	case reflect.Struct:
		var deep, caches, measured []int
		for i := range t.NumField() {
			if eventjson.IsMessageCache(t, t.Field(i)) {
				caches = append(caches, i)
				continue
			}
			if !layoutOf(t.Field(i).Type).plain {
				deep = append(deep, i)
			}
			if !isSelfContained(t.Field(i).Type) {
				measured = append(measured, i)
			}
		}
		return layout{plain: len(deep)+len(caches) == 0, deepFields: deep, cacheFields: caches, measuredFields: measured}
	}
	return layout{plain: true}
}

// isImmutable reports whether copies share the values of type t. These values never change, and are
// compared by address, so copying them would break == for a time.Time, a netip.Addr or io.EOF.
func isImmutable(t reflect.Type) bool {
	if t == reflect.TypeFor[error]() || t == reflect.TypeFor[*time.Location]() {
		return true
	}
	if t.Kind() == reflect.Pointer { // the content of an interface: a result of errors.New or reflect.TypeOf
		return t.Elem().PkgPath() == "errors" || t.Elem().PkgPath() == "reflect"
	}
	return t.PkgPath() == "unique"
}
