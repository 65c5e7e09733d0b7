package entity

import (
	"crypto/sha256"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"
)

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
