// Package snapshotstore keeps the entity snapshots of a data directory on disk, in one checksummed file per key.
//
// Snapshots are a cache, so writes are not synced, and the caller replays the log if a file is missing or damaged.
// Removals are synced, and happen before the records leave the archive, so that a crash cannot leave a snapshot
// of removed records behind. A write is discarded if it could bring such a snapshot back.
//
// docs/contributing/formats/directory.md describes the files.
package snapshotstore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/busyfile"
)

// MaxBytes is the size limit of a snapshot.
const MaxBytes = 1 << 20

// Store is a folder of snapshots. It is safe for concurrent use. All runtimes of a data directory must share one Store.
type Store struct {
	root, archiveLabel string
	// folders caches the path of each stream's folder, because every load of an entity looks for a snapshot.
	folders sync.Map
	// hasFolder contains false for a stream that is known to have no folder, which saves those loads a system call.
	hasFolder sync.Map

	// mu guards fences, and is held while a file is written or removed.
	mu     sync.Mutex
	fences map[evtlog.StreamName]fence
}

// A fence rejects writes of snapshots that may contain erased or deleted records of a stream.
type fence struct {
	// removalsBegun and removalsEnded count erasures and deletions. They differ while a removal is
	// in progress.
	removalsBegun, removalsEnded int
}

func (f fence) generation() string { return strconv.Itoa(f.removalsEnded) }

func (f fence) admits(generation string) bool {
	removing := f.removalsEnded < f.removalsBegun
	return !removing && generation == f.generation()
}

// New returns the store in the folder root, which the first write creates. The store ignores snapshots
// that were written for an archive with another label.
func New(root, archiveLabel string) *Store {
	return &Store{root: root, archiveLabel: archiveLabel, fences: map[evtlog.StreamName]fence{}}
}

func (s *Store) folder(stream evtlog.StreamName) string {
	if cached, ok := s.folders.Load(stream); ok {
		return cached.(string)
	}
	folder := filepath.Join(s.root, folderName(s.archiveLabel, stream))
	s.folders.Store(stream, folder)
	return folder
}

func (s *Store) path(stream evtlog.StreamName, key string) string {
	return s.folder(stream) + string(filepath.Separator) + hashName(key)
}

// Get returns the snapshot of a key, or nil if there is none. It returns an error if the file is damaged or unreadable.
func (s *Store) Get(stream evtlog.StreamName, key string) ([]byte, error) {
	if !s.mayHaveFolder(stream) {
		return nil, nil
	}
	data, err := readSnapshot(s.path(stream, key))
	if isAbsent(err) {
		return nil, nil
	}
	return data, err
}

func (s *Store) mayHaveFolder(stream evtlog.StreamName) bool {
	exists, isKnown := s.hasFolder.Load(stream)
	if !isKnown {
		_, err := os.Lstat(s.folder(stream))
		exists, _ = s.hasFolder.LoadOrStore(stream, !isAbsent(err)) // a concurrent Put takes precedence
	}
	return exists.(bool)
}

// Generation returns a token that changes at the end of each erasure or deletion in the stream.
func (s *Store) Generation(stream evtlog.StreamName) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fences[stream].generation()
}

// Put replaces the snapshot of a key. generation is the result
// of [Store.Generation] from before the records were read. Put does nothing if they may have been removed since.
func (s *Store) Put(stream evtlog.StreamName, key, generation, data string) error {
	path := s.path(stream, key)
	content := encode(path, data)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.fences[stream].admits(generation) {
		return nil
	}
	s.hasFolder.Store(stream, true)
	return replaceFile(path, content)
}

// BeginErase removes the snapshots of keys, and discards all writes to the stream until end is called.
// Erase the records in between. After an error, end is nil.
func (s *Store) BeginErase(ctx context.Context, stream evtlog.StreamName, keys []string) (end func(), err error) {
	erased := map[string]bool{}
	for _, key := range keys {
		erased[s.path(stream, key)] = true
	}
	// A file without a valid header, such as the remains of an interrupted write, could contain the state of any key.
	mayBeErased := func(path string) bool { return erased[path] || !hasValidHeader(path) }
	return s.beginRemoval(stream, func() error { return s.removeMatching(ctx, stream, mayBeErased) })
}

// BeginDelete is [Store.BeginErase] for all keys of a stream.
func (s *Store) BeginDelete(stream evtlog.StreamName) (end func(), err error) {
	return s.beginRemoval(stream, func() error { return removeFolder(s.folder(stream)) })
}

func (s *Store) beginRemoval(stream evtlog.StreamName, remove func() error) (end func(), err error) {
	s.updateFence(stream, func(f *fence) { f.removalsBegun++ })
	end = func() { s.updateFence(stream, func(f *fence) { f.removalsEnded++ }) }
	if err := remove(); err != nil {
		end()
		return nil, s.removalError(err)
	}
	return end, nil
}

// RemoveOthers removes the stream's snapshots that do not begin with prefix. The store stays usable meanwhile.
func (s *Store) RemoveOthers(ctx context.Context, stream evtlog.StreamName, prefix string) error {
	return s.removeMatching(ctx, stream, func(path string) bool { return hasValidHeader(path) && lacksPrefix(path, prefix) })
}

// Prune removes the snapshots of other archives, and of all streams except keep. Call it before the store is used.
// It does not touch anything in the root that is not named like the folder of a stream.
func (s *Store) Prune(keep []evtlog.StreamName) error {
	kept := map[string]bool{}
	for _, stream := range keep {
		kept[folderName(s.archiveLabel, stream)] = true
	}
	entries, err := os.ReadDir(s.root)
	if isAbsent(err) {
		return nil
	}
	for _, entry := range entries {
		inUse := kept[entry.Name()] && entry.IsDir()
		if isFolderName(entry.Name()) && !inUse {
			err = errors.Join(err, removeFolder(filepath.Join(s.root, entry.Name())))
		}
	}
	if err != nil {
		return s.removalError(err)
	}
	return nil
}

func (s *Store) updateFence(stream evtlog.StreamName, update func(*fence)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.fences[stream]
	update(&f)
	s.fences[stream] = f
}

// removeMatching removes the stream's files that matches selects.
func (s *Store) removeMatching(ctx context.Context, stream evtlog.StreamName, matches func(path string) bool) error {
	folder := s.folder(stream)
	entries, err := readDirNoFollow(folder)
	if isAbsent(err) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := s.removeIfMatching(filepath.Join(folder, entry.Name()), matches); err != nil {
			return err
		}
	}
	return syncFolder(folder) // even if nothing matched, because an earlier call may have failed before its sync
}

// readDirNoFollow is like os.ReadDir, but rejects a symbolic link, which could lead to files that
// are not snapshots.
func readDirNoFollow(folder string) ([]os.DirEntry, error) {
	info, err := os.Lstat(folder)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory", folder)
	}
	return os.ReadDir(folder)
}

func (s *Store) removeIfMatching(path string, matches func(path string) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !matches(path) {
		return nil
	}
	return busyfile.Retry(func() error { return os.RemoveAll(path) })
}

func (s *Store) removalError(cause error) error {
	return fmt.Errorf("cannot remove entity snapshots: %w; if this persists, delete %s, which is only a cache", cause, s.root)
}
