package filestore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// An interceptedStore is a Store with a small ring, in a child process.
type interceptedStore struct {
	*Store
	calls *interceptor
	// last is the number of acknowledged records.
	last int
}

// addIntercepted adds a child whose Store starts with one record in its tail.
func addIntercepted(role string, run func(*interceptedStore) error) bool {
	return addChild(role, func(path string) error {
		calls, err := intercept()
		if err != nil {
			return err
		}
		store, err := Open(path)
		if err != nil {
			return err
		}
		store.wal.pages = minRingPages
		s := &interceptedStore{Store: store, calls: calls}
		return errors.Join(s.appendNext(), run(s))
	})
}

func (s *interceptedStore) appendNext() error {
	_, err := s.Append(context.Background(), feed, id(s.last), archivetest.Records(s.last+1, s.last+1))
	if err == nil {
		s.last++
	}
	return err
}

func (s *interceptedStore) failCalls(kind callKind, path string, errno unix.Errno) {
	s.calls.setHook(func(c diskCall) unix.Errno {
		if c.kind == kind && c.path == path {
			return errno
		}
		return 0
	})
}

func (s *interceptedStore) reopen() error {
	store, err := Open(s.path)
	if err == nil {
		s.Store = store
	}
	return err
}

func (s *interceptedStore) checkRecords() error { return checkRecords(s.Store, feed, s.last) }

func expect(what string, err, want error) error {
	if errors.Is(err, want) {
		return nil
	}
	return fmt.Errorf("%s: error %w; want %w", what, err, want)
}

var _ = addIntercepted("one-sync", func(s *interceptedStore) error {
	var calls []string
	s.calls.setHook(func(c diskCall) unix.Errno {
		calls = append(calls, fmt.Sprint(c.kind, " ", filepath.Base(c.path), " ", c.offset, len(c.data)))
		return 0
	})
	err := s.appendNext()
	s.calls.setHook(nil)
	const endMarker = "write archive.db-wal 12288 4096"
	if !slices.Equal(slices.Compact(calls), []string{"write archive.db-wal 8192 4096", "sync archive.db-wal 0 0", endMarker}) {
		return fmt.Errorf("the append made the calls %q", calls)
	}
	return err
})

func TestSmallAppendCostsOneSync(t *testing.T) {
	t.Parallel()
	runChild(t, "one-sync")
}

var _ = addIntercepted("failed-sync", func(s *interceptedStore) (err error) {
	for _, errno := range []unix.Errno{unix.EIO, unix.ENOSPC} {
		s.failCalls(callSync, s.wal.path, errno)
		err = errors.Join(err, expect("append", s.appendNext(), ErrFailed))
		s.calls.setHook(nil)
		err = errors.Join(err, expect("later append", s.appendNext(), ErrFailed), expect("read", s.checkRecords(), ErrFailed), expect("health", s.Err(), errno))
		err = errors.Join(err, s.Close(), s.reopen(), s.appendNext(), s.appendNext(), s.checkRecords())
	}
	s.failCalls(callSync, s.path, unix.EIO)
	err = errors.Join(err, expect("checkpoint", s.Checkpoint(), ErrFailed), expect("append after the checkpoint", s.appendNext(), ErrFailed))
	s.calls.setHook(nil)
	return errors.Join(err, s.Close(), s.reopen(), s.checkRecords())
})

func TestFailedSyncStopsTheStoreAndLosesNothing(t *testing.T) {
	t.Parallel()
	runChild(t, "failed-sync")
}

var _ = addIntercepted("full-ring", func(s *interceptedStore) (err error) {
	s.failCalls(callWrite, s.path, unix.ENOSPC)
	for range minRingPages - 1 {
		err = errors.Join(err, s.appendNext())
	}
	for range 2 {
		err = errors.Join(err, expect("append", s.appendNext(), evtlog.ErrNoSpace), s.checkRecords(), expect("close", s.Close(), ErrFull), s.reopen())
	}
	s.calls.setHook(nil)
	return errors.Join(err, s.appendNext(), s.checkRecords(), s.Close())
})

func TestFullDiskRejectsAppendsOnceTheRingIsFull(t *testing.T) {
	t.Parallel()
	runChild(t, "full-ring")
}

var _ = addIntercepted("no-room-for-log", func(s *interceptedStore) error {
	s.failCalls(callWrite, s.wal.path, unix.ENOSPC) // as on a file system that copies on write
	err := errors.Join(expect("append", s.appendNext(), ErrFull), s.checkRecords())
	s.calls.setHook(nil)
	err = errors.Join(err, s.appendNext(), s.removeWAL())

	s.failCalls(callWrite, s.wal.path, unix.ENOSPC)
	err = errors.Join(err, s.appendNext())
	s.calls.setHook(nil)
	findLog := func() error { return unix.Access(s.wal.path, unix.F_OK) }
	err = errors.Join(err, s.appendNext(), expect("the log after a failed creation", findLog(), os.ErrNotExist))
	return errors.Join(err, s.maintainWAL(), s.appendNext(), findLog(), s.checkRecords())
})

func TestStoreRecoversIfTheLogHasNoRoom(t *testing.T) {
	t.Parallel()
	runChild(t, "no-room-for-log")
}

func TestDropWorksWithATailOnADiskThatAnotherProgramHasFilled(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=32m"); err != nil {
		t.Logf("no right to mount a small disk (%v)", err)
		return
	}
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	store := openAt(t, filepath.Join(dir, "archive.db"))
	store.keepBallast()
	store.wal.checkpointDue.Store(true)
	last := store.wal.pages
	for n := 1; n <= last; n++ {
		_, err := store.Append(t.Context(), feed, id(n-1), []evtlog.Record{archivetest.Noise("k", n, 3900)})
		must(t, err)
	}
	wantError(t, "filling", os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 32<<20), 0o600), unix.ENOSPC)
	wantError(t, "checkpoint", store.Checkpoint(), ErrFull)
	must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(last)}))
	must(t, store.CollectGarbage(t.Context(), endOfTime))
}

func TestRecordsAreRescuedFromALogThatIsLostWhileOpen(t *testing.T) {
	t.Parallel()
	for _, lose := range []func(path string) error{
		os.Remove,
		func(path string) error { return os.Truncate(path, 0) },
		func(path string) error { return errors.Join(os.Remove(path), os.WriteFile(path, nil, 0o600)) },
	} {
		store := openWithTail(t)
		must(t, lose(store.wal.path))
		_, err := Open(filesOf(t, store.path).save(t))
		wantError(t, "a crash before the rescue", err, archive.ErrCorrupt)
		store.allowance.grant(0)
		appendTo(t, store, feed, 21, 30)
		wantRecords(t, openAt(t, filesOf(t, store.path).save(t)), feed, 30)
	}
}

func TestAppendToTheLogFailsIfTheArchiveFileWasMoved(t *testing.T) {
	t.Parallel()
	store := openWithTail(t)
	must(t, os.Rename(store.path, store.path+".aside"))
	_, err := store.Append(t.Context(), feed, id(20), archivetest.Records(21, 21))
	wantError(t, "append", err, archive.ErrCorrupt)
	wantRecords(t, store, feed, 20)
	must(t, os.Rename(store.path+".aside", store.path))
}

func TestSymbolicLinkLeadsToTheSameLog(t *testing.T) {
	t.Parallel()
	link := filepath.Join(t.TempDir(), "link.db")
	must(t, os.Symlink(filesOf(t, openWithTail(t).path).save(t), link))
	wantRecords(t, openAt(t, link), feed, 20)
}
