package filestore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/internal/storage/wal"
)

// writeAhead holds the state of a Store's write-ahead log, which exists from the first small append until Close.
type writeAhead struct {
	path string
	// pages is the size of the ring of a new log.
	pages   int
	commits groupCommit[loggedAppend]
	// log is nil if the archive file is complete by itself, or is read-only.
	log atomic.Pointer[openLog]
	// unavailable is true if no log could be created. RunGC resets it.
	unavailable atomic.Bool

	// checkpointMu is held during a checkpoint, and while log changes.
	checkpointMu sync.Mutex
	// checkpointDue is true from the start of a background checkpoint until any checkpoint succeeds.
	checkpointDue atomic.Bool
	background    sync.WaitGroup
}

type openLog struct {
	*wal.Log
	location location
}

// minRingPages is the size of the smallest ring that is worth creating.
const minRingPages = 16

// maxLoggedBytes returns the size above which an append goes directly to bbolt, where it is written only once.
func (w *writeAhead) maxLoggedBytes() int {
	size := w.pages * wal.PageSize
	if log := w.log.Load(); log != nil {
		size = log.Size()
	}
	return size / 8
}

// ensureWAL creates the write-ahead log if necessary, and reports whether the log exists. The caller must
// hold a lock of store.writers.
func (store *Store) ensureWAL() bool {
	w := &store.wal
	isUndecided := func() bool { return w.log.Load() == nil && !w.unavailable.Load() }
	if isUndecided() {
		w.checkpointMu.Lock()
		defer w.checkpointMu.Unlock()
		if isUndecided() {
			err := store.createWAL() // appends work without a log, and report any fault that also affects bbolt
			w.unavailable.Store(err != nil)
		}
	}
	return w.log.Load() != nil
}

// createWAL creates the log, and only then makes the archive file depend on it.
func (store *Store) createWAL() error {
	w := &store.wal
	if err := store.checkWritable(); err != nil {
		return err
	}
	if _, member := store.Identity(); member != "" || store.db.IsReadOnly() {
		return errors.ErrUnsupported
	}
	if w.pages < minRingPages || store.spareDiskBytes() < int64(w.pages)*wal.PageSize {
		return ErrFull
	}
	log, err := wal.Create(w.path, w.pages)
	if err != nil {
		return err
	}
	at, err := locate(w.path)
	if err != nil {
		return errors.Join(err, log.Close())
	}
	if err := store.update(func(tx *bbolt.Tx) error { return putCheckpoint(tx, log.Salt(), 0) }); err != nil {
		return errors.Join(err, log.Close()) // keep the file, because the row may have been stored
	}
	store.tail.add(nil, 0)
	w.log.Store(&openLog{Log: log, location: at})
	return nil
}

// commitToWAL stores appends as one frame. Their callers hold the locks of their streams.
func (store *Store) commitToWAL(appends []loggedAppend) error {
	if err := store.checkWritable(); err != nil {
		return err
	}
	entries := make([][]byte, 0, len(appends))
	for _, a := range appends {
		for _, b := range a.blocks {
			entries = append(entries, b.Data)
		}
	}
	log := store.wal.log.Load()
	end, err := log.Append(entries)
	if errors.Is(err, wal.ErrRingFull) {
		if err := store.Checkpoint(); err != nil {
			return err
		}
		end, err = log.Append(entries)
	}
	if err != nil {
		return store.walError(err)
	}
	store.tail.add(appends, end)
	store.mu.Lock()
	store.notify()
	store.mu.Unlock()
	if log.IsHalfFull() {
		store.startCheckpoint()
	}
	return nil
}

// walError converts the error of a write to the log into ErrFull, or else makes the Store fail. A file
// system that copies on write needs free space even to overwrite the ring.
func (store *Store) walError(err error) error {
	if isDiskFull(err) && !errors.Is(err, wal.ErrSync) {
		return store.full(err)
	}
	return store.fail(err)
}

// wipeWAL removes the records that bbolt already stores from the log, so that erased records do not linger
// there. A full disk is no error, because it must not prevent a deletion.
func (store *Store) wipeWAL() error {
	log := store.wal.log.Load()
	if log == nil {
		return nil
	}
	err := log.Wipe()
	if err != nil {
		err = store.walError(err)
	}
	if errors.Is(err, ErrFull) {
		return nil
	}
	return err
}

// removeWAL makes the archive file complete by itself. The next small append creates a new log.
func (store *Store) removeWAL() error {
	store.writers.all.Lock()
	defer store.writers.all.Unlock()
	return store.removeWALLocked()
}

func (store *Store) removeWALLocked() error {
	w := &store.wal
	w.background.Wait()
	log := w.log.Load()
	if log == nil {
		return nil
	}
	if err := store.withBallast(store.Checkpoint); err != nil {
		return err
	}
	w.checkpointMu.Lock()
	defer w.checkpointMu.Unlock()
	if err := log.Sync(); err != nil {
		return store.walError(err)
	}
	err := store.withBallast(func() error {
		return store.update(func(tx *bbolt.Tx) error { return tableOf(tx, bucketState).Delete(keyWAL) })
	})
	if err != nil {
		return err
	}
	w.log.Store(nil)
	_ = log.Remove() // otherwise the next start removes the file
	return nil
}

// closeWAL removes the log if possible, and otherwise leaves it to the next start. The caller must have
// locked store.writers.all.
func (store *Store) closeWAL() (err error) {
	store.wal.background.Wait()
	if store.failure.Load() == nil {
		err = store.removeWALLocked()
	}
	if log := store.wal.log.Load(); log != nil {
		_ = log.Close() // every frame has been synced
	}
	if err != nil {
		return fmt.Errorf("the newest records remain in %q, which must stay with the archive file: %w", store.wal.path, err)
	}
	return nil
}

// rescueTail moves the tail from memory to bbolt if the log was deleted or replaced. Not every append has
// to check that, because after a crash Open reports such a log.
func (store *Store) rescueTail() error {
	if log := store.wal.log.Load(); log == nil || log.location.check() == nil {
		return nil
	}
	return store.removeWAL()
}

// maintainWAL limits how long records exist only in the log, and allows another attempt to create a log.
func (store *Store) maintainWAL() error {
	store.wal.unavailable.Store(false)
	if err := store.rescueTail(); err != nil {
		return err
	}
	return store.Checkpoint()
}
