package wal

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
)

var (
	// ErrRingFull is returned if a frame would overwrite a frame that has not been released. Nothing was
	// written, so store a checkpoint, call [Log.Release] and retry.
	ErrRingFull = errors.New("the write-ahead log is full")
	// ErrSync is returned if a sync has failed. The last frame may or may not be durable, and all later
	// writes fail too.
	ErrSync = errors.New("cannot sync the write-ahead log")
)

// A Log is a write-ahead log that is open for appending. It is safe for concurrent use. The caller must
// keep other processes from using the file.
type Log struct {
	file        *os.File
	salt, pages uint64

	// mu guards the following fields. It is held during a sync, because the operating system reports a
	// failure to only one of several concurrent syncs.
	mu sync.Mutex
	// released is the newest checkpoint, and synced is the checkpoint that is durable in the header.
	released, synced Checkpoint
	// end is the position of the next frame. The pages from there up to zeroedTo contain no entries.
	end, zeroedTo uint64
	buffer        []byte
	syncErr       error
}

// Create durably creates an empty log with a ring of 1 to [MaxPages] pages, and overwrites any file at
// path. The caller must store the log's salt, with position 0, before the first append.
func Create(path string, pages int) (*Log, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	salt := newSalt()
	l := &Log{file: file, salt: salt, pages: uint64(pages), released: Checkpoint{Salt: salt}}
	if err := l.initialize(); err != nil {
		return nil, errors.Join(err, l.Remove())
	}
	return l, nil
}

func newSalt() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return max(binary.BigEndian.Uint64(b[:]), 1)
}

// initialize writes every page, so that later syncs change no metadata and need no free space.
func (l *Log) initialize() error {
	if err := l.zeroFreePages(); err != nil {
		return err
	}
	if err := l.syncHeader(); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(l.file.Name()))
}

// Resume continues the log for which [Read] has returned c, and makes c durable. The caller must first
// sync the checkpoint that it passed to Read.
func Resume(path string, c Contents) (*Log, error) {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return nil, err
	}
	l := &Log{file: file, salt: c.header.Salt, pages: c.header.pages, released: c.header.Checkpoint, end: c.End}
	if len(c.Entries) == 0 {
		err = l.syncHeader()
	} else {
		// After a failed sync, Linux keeps the last frame in its cache, but no longer tries to store it.
		err = l.commit(c.last)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return l, nil
}

// Salt returns the random number that identifies the log.
func (l *Log) Salt() uint64 { return l.salt }

// Size returns the size of the ring in bytes.
func (l *Log) Size() int { return int(l.pages) * PageSize }

// IsHalfFull reports whether frames that have not been released occupy at least half of the ring.
func (l *Log) IsHalfFull() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end-l.released.Position >= l.pages/2
}

// Append stores one or more entries atomically and durably, and returns the position after their frame.
// After any error other than [ErrSync], the entries are not stored and the log remains usable.
func (l *Log) Append(entries [][]byte) (end uint64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := frame{position: l.end, entries: entries}
	end = f.end()
	if end > l.released.Position+l.pages {
		return 0, ErrRingFull
	}
	if end > l.synced.Position+l.pages {
		if err := l.syncHeader(); err != nil {
			return 0, err
		}
	}
	if err := l.commit(f); err != nil {
		return 0, err
	}
	l.end = end
	l.markEnd()
	return end, nil
}

// markEnd writes a frame without entries after the last synced frame, so that [Read] can tell damage to
// that frame from a torn write. The next append overwrites the marker. No entry depends on the marker, so it
// is not synced, and it is left out if the ring is full or the write fails.
func (l *Log) markEnd() {
	if l.end == l.synced.Position+l.pages {
		return
	}
	l.buffer = frame{position: l.end}.encode(l.buffer, l.salt)
	_ = l.writePages(l.end, l.buffer)
}

func (l *Log) commit(f frame) error {
	if err := l.writeHeader(); err != nil {
		return err
	}
	l.buffer = f.encode(l.buffer, l.salt)
	if err := l.writePages(f.position, l.buffer); err != nil {
		return err
	}
	return l.sync()
}

// Release lets the log overwrite the frames before a checkpoint, which the caller must have synced. The
// header is updated by the next append, so that a checkpoint costs the log no sync of its own.
func (l *Log) Release(c Checkpoint) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.released = c
}

// Sync makes the last call of [Log.Release] durable. If all frames were released, [Read] then treats the
// log as one that can be discarded.
func (l *Log) Sync() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.syncHeader()
}

// Wipe durably overwrites the released frames with zeros.
func (l *Log) Wipe() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.zeroedTo == l.released.Position+l.pages {
		return nil
	}
	if err := l.syncHeader(); err != nil {
		return err
	}
	if err := l.zeroFreePages(); err != nil {
		return err
	}
	l.markEnd()
	return l.sync()
}

// zeroFreePages writes page by page, because Linux may otherwise cache the file in larger units, and
// write a whole unit at every sync.
func (l *Log) zeroFreePages() error {
	zeros := make([]byte, PageSize)
	limit := l.released.Position + l.pages
	for position := max(l.end, l.zeroedTo); position < limit; position++ {
		if err := l.writePages(position, zeros); err != nil {
			return err
		}
	}
	l.zeroedTo = limit
	return nil
}

// writePages needs a second write if b wraps around the end of the ring.
func (l *Log) writePages(position uint64, b []byte) error {
	for offset := int(position%l.pages) * PageSize; len(b) > 0; offset = 0 {
		n := min(len(b), l.Size()-offset)
		if _, err := l.file.WriteAt(b[:n], int64(PageSize+offset)); err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// writeHeader begins every change of the file. It writes nothing if the header is current.
func (l *Log) writeHeader() error {
	if l.syncErr != nil {
		return l.syncErr
	}
	if l.synced == l.released {
		return nil
	}
	_, err := l.file.WriteAt(header{Checkpoint: l.released, pages: l.pages}.encode(), 0)
	return err
}

func (l *Log) syncHeader() error {
	if err := l.writeHeader(); err != nil {
		return err
	}
	return l.sync()
}

// sync must follow writeHeader.
func (l *Log) sync() error {
	if err := syncData(l.file); err != nil {
		l.syncErr = fmt.Errorf("%w: %w", ErrSync, err)
		return l.syncErr
	}
	l.synced = l.released
	return nil
}

// Close closes the log and keeps its file.
func (l *Log) Close() error { return l.file.Close() }

// Remove closes the log and deletes its file. The archive file must no longer depend on the log.
func (l *Log) Remove() error {
	// Deleting alone frees no space while a child process that is just starting shares the descriptor.
	return errors.Join(l.file.Truncate(0), l.file.Close(), os.Remove(l.file.Name()))
}
