package wire

import (
	"iter"

	"github.com/evtlog/evtlog"
)

// ErasableKeys yields the keys whose erasure removes r, which are the valid values of all its key fields.
// Only another Redis client can write several such fields. Everything except erasure uses [evtlog.Record.Key].
func ErasableKeys(r evtlog.Record) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, f := range r.Fields {
			if f.Name != evtlog.KeyField || evtlog.CheckKey(f.Value) != nil {
				continue
			}
			if !yield(f.Value) {
				return
			}
		}
	}
}

// IsErasable reports whether the erasure of some key removes r.
func IsErasable(r evtlog.Record) bool {
	for range ErasableKeys(r) {
		return true
	}
	return false
}

// IsErasedWith reports whether the erasure of keys removes r.
func IsErasedWith(r evtlog.Record, keys map[string]bool) bool {
	for key := range ErasableKeys(r) {
		if keys[key] {
			return true
		}
	}
	return false
}
