package filestore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/busyfile"
	"github.com/evtlog/evtlog/internal/storage/wal"
)

const (
	errDiscontinuous wal.UnusableError = "does not continue the archive file"
	errInvalidBlock  wal.UnusableError = "contains an invalid block"
)

// WALPath returns the absolute path of an archive file's write-ahead log. It follows symbolic links, so
// that every name of the file leads to the same log.
func WALPath(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	return path + "-wal"
}

// MoveWAL durably renames the write-ahead log of the archive file from, if there is a log, so that it
// belongs to the archive file to. Neither archive file has to exist.
func MoveWAL(from, to string) error {
	err := Rename(WALPath(from), WALPath(to))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// renameIfNoWAL gives a new archive file its name, unless a previous file of that name has left its log.
func renameIfNoWAL(from, to string) error {
	_, err := wal.Read(WALPath(to), wal.Checkpoint{})
	if errors.As(err, new(wal.UnusableError)) {
		return fmt.Errorf("%q is the write-ahead log of a previous archive file; put that file back, or move the log aside", WALPath(to))
	}
	if err != nil {
		return err
	}
	return busyfile.Retry(func() error { return os.Rename(from, to) })
}

func putCheckpoint(tx *bbolt.Tx, salt, position uint64) error {
	return tableOf(tx, bucketState).Put(keyWAL, append(sequenceKey(salt), sequenceKey(position)...))
}

func (store *Store) storedCheckpoint() (c wal.Checkpoint, err error) {
	c.Sequence = store.State().Sequence
	err = store.view(func(tx *bbolt.Tx) error {
		if row := tableOf(tx, bucketState).Get(keyWAL); row != nil {
			c.Salt, c.Position = binary.BigEndian.Uint64(row), binary.BigEndian.Uint64(row[8:])
		}
		return nil
	})
	return c, err
}

// replay loads the tail from the log that a crash has left, and continues that log unless the Store is
// read-only. It writes nothing until the whole log has been accepted.
func (store *Store) replay() error {
	// A killed process may have left its last transaction unsynced. Some operating systems cannot
	// sync a file that is open only for reading.
	if err := store.db.Sync(); err != nil && !store.db.IsReadOnly() {
		return store.fail(err)
	}
	stored, err := store.storedCheckpoint()
	if err != nil {
		return err
	}
	contents, err := wal.Read(store.wal.path, stored)
	if err != nil {
		return store.explainWAL(err)
	}
	if err := store.loadTail(contents); err != nil {
		return store.explainWAL(err)
	}
	switch {
	case store.db.IsReadOnly():
		return nil
	case stored.Salt == 0:
		_ = os.Remove(store.wal.path) // usually absent
		return nil
	}
	return store.resumeWAL(contents)
}

func (store *Store) loadTail(contents wal.Contents) error {
	store.tail.add(nil, contents.End)
	for _, data := range contents.Entries {
		b, err := parseLogged(data)
		if err != nil {
			return err
		}
		s, err := store.bounds(b.Stream)
		if err != nil {
			return err
		}
		if s.Watermark != b.Prev {
			return errDiscontinuous
		}
		store.tail.add([]loggedAppend{{floor: s.Floor, blocks: []block.Block{b}}}, contents.End)
	}
	return nil
}

func parseLogged(data []byte) (block.Block, error) {
	b, err := block.Parse(data)
	if err != nil {
		return b, errInvalidBlock
	}
	if _, err := b.Records(); err != nil {
		return b, errInvalidBlock
	}
	return b, nil
}

func (store *Store) resumeWAL(contents wal.Contents) error {
	at, err := locate(store.wal.path)
	if err != nil {
		return store.explainWAL(err)
	}
	log, err := wal.Resume(store.wal.path, contents)
	if err != nil {
		return store.explainWAL(err)
	}
	store.wal.log.Store(&openLog{Log: log, location: at})
	return store.wipeWAL() // the crash may have interrupted an erasure
}

// explainWAL puts the better remedy for an unusable log into the reason, because callers replace the advice
// about the repair (see WithRemedy).
func (store *Store) explainWAL(err error) error {
	if unusable, ok := errors.AsType[wal.UnusableError](err); ok {
		return store.corrupt(0, fmt.Sprintf("its write-ahead log %q %s (put the matching pair of files back if you can, because a repair may lose the newest records)", store.wal.path, string(unusable)))
	}
	return fmt.Errorf("cannot load the write-ahead log of %q: %w", store.path, err)
}
