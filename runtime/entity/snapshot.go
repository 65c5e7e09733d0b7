package entity

import (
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
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
	"github.com/evtlog/evtlog/runtime/internal/entitylog"
)

// A snapshot is a cache: one Redis string or one file per key. Its loss costs a rebuild, and nothing else. Like the
// state in memory, it is void once its first or its last record has left the log.
const (
	snapshotEvery    = 1000 // events
	snapshotLife     = 30 * 24 * time.Hour
	maxSnapshotBytes = snapshotstore.MaxBytes
)

var (
	errStateChanged = errors.New("JSON does not restore the state exactly; look for omitempty on an empty map or slice, a time that is not in UTC, or two fields with one name")
	errStateShares  = errors.New("two pointers, slices or maps of the state lead to one part, and JSON would make two of it; keep an index or a name instead")
)

// snapshot is the stored form of a version. docs/formats/wire.md describes it.
type snapshot[S any] struct {
	Version string    `json:"version"`
	Count   int64     `json:"count"`
	First   evtlog.ID `json:"first"`
	Last    evtlog.ID `json:"last"`
	State   S         `json:"state"`
}

// loadSnapshot takes the key's snapshot as the state, if it has one of this version.
func (h *history[S, E]) loadSnapshot(ctx context.Context) error {
	if h.cfg.Snapshot == "" {
		return nil
	}
	data, err := h.log.Snapshot(ctx, h.key)
	if err != nil {
		return err
	}
	if v, ok := decodeSnapshot[S](data, h.snapshotVersion); ok {
		h.version, h.snapshotAt = v, v.count
	}
	return nil
}

func decodeSnapshot[S any](data []byte, wanted string) (v version[S], ok bool) {
	var s snapshot[S]
	if err := json.Unmarshal(data, &s); err != nil || s.Version != wanted {
		return v, false
	}
	return version[S]{state: s.State, count: s.Count, first: s.First, last: s.Last}, true
}

// encodeSnapshot returns the snapshot of v. It fails unless that decodes to the same state.
func encodeSnapshot[S any](v version[S], name string) (string, error) {
	record, err := evtlog.Marshal(snapshot[S]{Version: name, Count: v.count, First: v.first, Last: v.last, State: v.state})
	if err != nil {
		return "", err
	}
	data := record[0]
	if len(data.Value) > maxSnapshotBytes {
		return "", fmt.Errorf("it has %d bytes, and the limit is %d; keep less in the state", len(data.Value), maxSnapshotBytes)
	}
	decoded, ok := decodeSnapshot[S]([]byte(data.Value), name)
	if !ok || !reflect.DeepEqual(decoded.state, v.state) {
		return "", errStateChanged
	}
	if sharesParts(v.state) {
		return "", errStateShares
	}
	return data.Value, nil
}

// saveSnapshotIfDue stores a snapshot after snapshotEvery events. A failure is only logged.
func (h *history[S, E]) saveSnapshotIfDue(ctx context.Context) {
	if h.cfg.Snapshot == "" || h.count-h.snapshotAt < snapshotEvery {
		return
	}
	err := h.saveSnapshot(ctx)
	if ctx.Err() != nil { // the next turn tries again
		return
	}
	if err != nil {
		h.log.Logger().Warn("entity has stored no snapshot", "stream", h.log.Name(), "key", h.key, "error", err)
	}
	h.snapshotAt = h.count
}

func (h *history[S, E]) saveSnapshot(ctx context.Context) error {
	life := lifeOfSnapshot(time.Since(h.first.Time()), h.log.Expire())
	if life < time.Millisecond {
		return nil
	}
	data, err := encodeSnapshot(h.version, h.snapshotVersion)
	if err != nil {
		return err
	}
	return h.log.SetSnapshot(ctx, h.key, entitylog.Snapshot{Data: data, First: h.first, Last: h.last, Erasures: h.checked.Erasures, TTL: life})
}

// lifeOfSnapshot returns how long to keep a snapshot whose first record has an age. It ends before that record expires.
func lifeOfSnapshot(age, expire time.Duration) time.Duration {
	if expire == 0 {
		return snapshotLife
	}
	return min(snapshotLife, expire-max(age, 0))
}

// shape describes the type of a state.
type shape struct {
	// hash changes with the name, the type or the tag of any part.
	hash string
	// shared names a part that copies of the state share, and lost one that JSON does not restore.
	// Each is "" if the state has no such part.
	shared, lost string
}

func shapeOf(t reflect.Type) shape {
	w := typeWalk{seen: map[visit]bool{}}
	w.add(t, t.String(), true)
	w.hash = fmt.Sprintf("%.8x", sha256.Sum256([]byte(w.text.String())))
	return w.shape
}

// typeWalk visits all parts of a type.
type typeWalk struct {
	shape
	text strings.Builder
	seen map[visit]bool
}

type visit struct {
	reflect.Type
	byFields bool
}

// add visits the part at path. byFields is false inside a type that decodes itself.
func (w *typeWalk) add(t reflect.Type, path string, byFields bool) {
	fmt.Fprintln(&w.text, path, t, t.Kind())
	if w.seen[visit{t, byFields}] || t == reflect.TypeFor[time.Time]() { // its pointer leads to nothing that changes
		return
	}
	w.seen[visit{t, byFields}] = true
	byFields = byFields && !decodesItself(t)
	switch t.Kind() {
	case reflect.Struct:
		for f := range t.Fields() {
			w.addField(f, path+"."+f.Name, byFields)
		}
	case reflect.Array:
		w.add(t.Elem(), path, byFields)
	case reflect.Map, reflect.Slice, reflect.Pointer:
		w.shared = path
		w.add(t.Elem(), path, byFields)
	case reflect.Interface, reflect.Func, reflect.Chan:
		w.shared = path
		if byFields {
			w.lost = path
		}
	}
}

func (w *typeWalk) addField(f reflect.StructField, path string, byFields bool) {
	promoted := f.Anonymous && f.Type.Kind() == reflect.Struct
	skipped := !f.IsExported() && !promoted || f.Tag.Get("json") == "-"
	if byFields && skipped {
		w.lost = path
	}
	w.text.WriteString(string(f.Tag))
	w.add(f.Type, path, byFields)
}

func decodesItself(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return pointer.Implements(reflect.TypeFor[json.Unmarshaler]()) || pointer.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// span is the memory of a pointer's target, of a slice's elements, or of a map.
type span struct{ from, to uintptr }

// sharesParts reports whether two ways lead to one part of a state, as with a pointer to an element of its
// slice. JSON makes two parts of that, and a later event would change only one. The state has no cycle.
func sharesParts(state any) bool {
	spans := addSpans(nil, reflect.ValueOf(state))
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	for i := 1; i < len(spans); i++ {
		if spans[i].from < spans[i-1].to {
			return true
		}
	}
	return false
}

// addSpans adds the memory that v refers to. A type that decodes itself is responsible for its own parts.
func addSpans(spans []span, v reflect.Value) []span {
	if !v.IsValid() || decodesItself(v.Type()) {
		return spans
	}
	if size := referredBytes(v); size > 0 {
		spans = append(spans, span{v.Pointer(), v.Pointer() + size})
	}
	switch v.Kind() {
	case reflect.Pointer:
		return addSpans(spans, v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			spans = addSpans(spans, field)
		}
	case reflect.Map, reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() <= reflect.Complex128 { // numbers refer to nothing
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
