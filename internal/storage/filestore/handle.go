package filestore

import "github.com/evtlog/evtlog/archive"

// A Handle exposes only the [archive.Archive] methods of a [Store]. The public type archivefile.File
// embeds a Handle, so that [Of] can reach the Store without an exported accessor.
type Handle interface {
	archive.Archive
	underlying() *Store
}

func (store *Store) underlying() *Store { return store }

// Of returns the Store behind an archivefile.File, or nil if a is another kind of archive. The File
// still owns the Store, so the caller must not close the Store.
func Of(a archive.Archive) *Store {
	if h, ok := a.(Handle); ok {
		return h.underlying()
	}
	return nil
}
