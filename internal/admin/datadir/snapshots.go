package datadir

import (
	"path/filepath"

	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
)

// Snapshots returns the path of the folder of entity snapshots.
func (d Dir) Snapshots() string { return absolute(filepath.Join(string(d), "snapshots")) }

// Snapshots implements [runtime.UnstableHost]. It returns nil with the user's Redis, and for a read-only purpose.
func (d *Directory) Snapshots() *snapshotstore.Store { return d.snapshots }

// openSnapshots opens the store of entity snapshots if the directory uses the in-process Redis. It
// removes unused snapshots, because a later erasure or expiry would miss the data in them. Call it
// before any stream is opened.
func (d *Directory) openSnapshots() error {
	if d.opts.Purpose.readOnly() {
		return nil
	}
	store := snapshotstore.New(d.dir.Snapshots(), d.saved.Archive)
	if !d.Ephemeral() {
		return store.Prune(nil)
	}
	d.snapshots = store
	if d.isRestoring() { // a restore can apply the erasures and the expiry of a bucket
		return store.Prune(nil)
	}
	streams, err := d.Streams()
	if err != nil {
		return err
	}
	if err := store.Prune(streams); err != nil {
		d.opts.Logger.Warn("cannot remove unused entity snapshots", "err", err)
	}
	return nil
}
