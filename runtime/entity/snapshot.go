package entity

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/eventjson"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
)

// A snapshot caches an entity's state in Redis or in a file, so that a rebuild need not
// replay every event. Losing a snapshot only makes the next rebuild slower. Like the state in
// memory, a snapshot becomes invalid when its first or last record is removed from the log.
const (
	snapshotEvery    = 1000 // events
	snapshotTTL      = 30 * 24 * time.Hour
	maxSnapshotBytes = snapshotstore.MaxBytes
)

var (
	errStateChanged    = errors.New("JSON does not restore the state exactly; look for omitempty on an empty map or slice, a time that is not in UTC, or two fields with the same name")
	errStateHasAliases = errors.New("two pointers, slices or maps in the state share data that JSON would duplicate; store an index or a name instead")
)

// snapshot is the stored form of a version. docs/contributing/formats/wire.md describes it.
type snapshot[S any] struct {
	Version string    `json:"version"`
	Count   int64     `json:"count"`
	First   evtlog.ID `json:"first"`
	Last    evtlog.ID `json:"last"`
	State   S         `json:"state"`

	BeforeUnnumbered evtlog.ID              `json:"before_unnumbered,omitzero"`
	RemovedThrough   evtlog.ID              `json:"removed_through,omitzero"`
	Causes           map[string]*causeCache `json:"causes,omitempty"`
	Requests         *storedRequests        `json:"requests,omitempty"`
	Deadline         markedDeadline         `json:"deadline,omitzero"`
}

// loadSnapshot initializes the state from the key's snapshot. It ignores a snapshot that is
// missing, malformed or of a different version.
func (h *history[S, E]) loadSnapshot(ctx context.Context) error {
	if h.snapshots.unsuitable != nil {
		return nil
	}
	data, err := h.log.Snapshot(ctx, h.key)
	if err != nil {
		return err
	}
	if !bytes.HasPrefix(data, []byte(h.snapshots.prefix)) { // an UnmarshalJSON method must not see the state of other code
		return nil
	}
	if v, ok := decodeSnapshot[S](data, h.snapshots.version); ok {
		h.version, h.snapshotAt = v, v.count
	}
	return nil
}

func decodeSnapshot[S any](data []byte, wanted string) (v version[S], ok bool) {
	var s snapshot[S]
	if err := json.Unmarshal(data, &s); err != nil {
		return v, false
	}
	if s.Version != wanted {
		return v, false
	}
	requests, err := s.Requests.index()
	if err != nil {
		return v, false
	}
	clipSlices(&s.State)
	return version[S]{
		state: &s.State, count: s.Count, first: s.First, last: s.Last,
		endsUnnumbered: !s.BeforeUnnumbered.IsZero(), beforeUnnumbered: s.BeforeUnnumbered,
		removedThrough: s.RemovedThrough, causes: s.Causes, requests: requests, marked: s.Deadline,
	}, true
}

// encodeSnapshot encodes v as JSON. It fails if the result is too large, or would not decode to an
// equivalent state.
func encodeSnapshot[S any](v version[S], name string) (string, error) {
	// Encoding fills the caches of protobuf messages, so it must not touch a state that callers are reading.
	state, _ := deepCopy(v.state) // hasAliases reports an overlap
	record, err := evtlog.Marshal(snapshot[S]{
		Version: name, Count: v.count, First: v.first, Last: v.last, State: *state,
		BeforeUnnumbered: v.beforeUnnumbered, RemovedThrough: v.removedThrough, Causes: v.causes, Deadline: v.marked,
		Requests: v.requests.stored(),
	})
	if err != nil {
		return "", err
	}
	data := record[0]
	if len(data.Value) > maxSnapshotBytes {
		return "", fmt.Errorf("snapshot of %d bytes exceeds the limit of %d bytes; make the state smaller", len(data.Value), maxSnapshotBytes)
	}
	decoded, ok := decodeSnapshot[S]([]byte(data.Value), name)
	if !ok || !haveEqualData(decoded.state, v.state) {
		return "", errStateChanged
	}
	if hasAliases(v.state) {
		return "", errStateHasAliases
	}
	return data.Value, nil
}

// haveEqualData compares copies of two states, because copies lack the caches of protobuf messages.
func haveEqualData[S any](a, b *S) bool {
	a, _ = deepCopy(a)
	b, _ = deepCopy(b)
	return reflect.DeepEqual(a, b)
}

// shape describes the properties of a state type that matter for snapshots.
type shape struct {
	// hash changes whenever the name, type or tag of any nested field changes.
	hash string
	// lostField is the path of a field that JSON cannot restore, or "" if there is none.
	lostField string
}

func shapeOf(t reflect.Type) shape {
	w := typeWalk{seen: map[visit]bool{}}
	w.add(t, t.String(), true)
	w.hash = fmt.Sprintf("%.8x", sha256.Sum256([]byte(w.text.String())))
	return w.shape
}

// typeWalk computes a shape by visiting a type's fields and elements recursively.
type typeWalk struct {
	shape
	text strings.Builder
	seen map[visit]bool
}

type visit struct {
	reflect.Type
	byFields bool
}

// add visits the type t of the field at path. byFields is false inside a type with a custom
// unmarshaler, where the field rules of encoding/json do not apply.
func (w *typeWalk) add(t reflect.Type, path string, byFields bool) {
	fmt.Fprintln(&w.text, path, t, t.Kind())
	if w.seen[visit{t, byFields}] || t == reflect.TypeFor[time.Time]() { // its fields may differ between Go versions
		return
	}
	w.seen[visit{t, byFields}] = true
	byFields = byFields && !hasUnmarshaler(t)
	switch t.Kind() {
	case reflect.Struct:
		for f := range t.Fields() {
			if eventjson.IsMessageCache(t, f) || eventjson.IsUnknownFields(t, f) {
				continue
			}
			w.addField(f, path+"."+f.Name, byFields)
		}
	case reflect.Array, reflect.Map, reflect.Slice, reflect.Pointer:
		w.add(t.Elem(), path, byFields)
	case reflect.Interface, reflect.Func, reflect.Chan:
		if byFields {
			w.lostField = path
		}
	}
}

func (w *typeWalk) addField(f reflect.StructField, path string, byFields bool) {
	promoted := f.Anonymous && f.Type.Kind() == reflect.Struct
	skipped := !f.IsExported() && !promoted || f.Tag.Get("json") == "-"
	if byFields && skipped {
		w.lostField = path
	}
	w.text.WriteString(string(f.Tag))
	w.add(f.Type, path, byFields)
}

func hasUnmarshaler(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return pointer.Implements(reflect.TypeFor[json.Unmarshaler]()) || pointer.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// span is the address range of a pointer's target, a slice's elements or a map.
type span struct{ from, to uintptr }

// hasAliases reports whether two references in state lead to the same memory, for example a slice
// and a pointer to one of its elements. JSON would restore two separate copies, and a later event
// would update only one of them. state must not contain a cycle.
func hasAliases(state any) bool {
	spans := addSpans(nil, reflect.ValueOf(state))
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	for i := 1; i < len(spans); i++ {
		if spans[i].from < spans[i-1].to {
			return true
		}
	}
	return false
}

// addSpans appends the address ranges that are reachable from v. It skips types with a custom
// unmarshaler, which are responsible for restoring their own references, except for protobuf messages.
func addSpans(spans []span, v reflect.Value) []span {
	if !v.IsValid() || hasUnmarshaler(v.Type()) && !isProtobuf(v.Type()) {
		return spans
	}
	if size := referredBytes(v); size > 0 {
		spans = append(spans, span{v.Pointer(), v.Pointer() + size})
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return addSpans(spans, v.Elem())
	case reflect.Struct:
		for _, i := range layoutOf(v.Type()).deepFields {
			spans = addSpans(spans, v.Field(i))
		}
	case reflect.Map, reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() <= reflect.Complex128 { // booleans and numbers contain no references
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
