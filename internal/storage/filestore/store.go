package filestore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

// Store is an open file. It implements archive.Archive. All methods are safe
// for concurrent use; after Close they return evtlog.ErrStopped.
type Store struct {
	path string
	db   *bbolt.DB
	// writeMu is held until the outcome of a write transaction is known. bbolt releases its own lock when a
	// commit fails, and gives the same id to the next transaction, which would make the failed one look visible.
	writeMu sync.Mutex
	// failure is set once, when the file cannot be used any more.
	failure atomic.Pointer[error]
	// stuck is true if bbolt could not undo a transaction and keeps its locks.
	stuck atomic.Bool
	// committed is the id of the last committed transaction. A new one with a lower id shows damage.
	committed atomic.Int64
	fetch     func(sequence uint64) ([]byte, error)

	runSizes runSizes
	appends  appendQueue
	sweeper  sweeper
	cut      atomic.Uint64

	mu              sync.Mutex
	cluster, member string
	last            uint64
	state           State
	// moved is closed and replaced each time that entries were applied.
	moved chan struct{}
}

var _ archive.Archive = (*Store)(nil)

// lockTimeout is how long Open waits for another process to release the file.
const lockTimeout = time.Second

// Open opens the file at path, and creates it if it does not exist. Close the volume
// when you are done.
//
// Errors: archive.ErrLocked if another process has the file open; ErrFormat;
// *CorruptError, also for an empty file; else one of the operating system. A
// damaged file is left as it is.
func Open(path string) (*Store, error) { return openStore(path, false) }

// OpenReadOnly opens an existing file without write access, so every change fails. Several readers can
// share a file, but a reader and a writer exclude each other. The errors are those of [Open].
func OpenReadOnly(path string) (*Store, error) { return openStore(path, true) }

func openStore(path string, readOnly bool) (*Store, error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) && !readOnly:
		if err := create(path); err != nil {
			return nil, fmt.Errorf("archive file: create %s: %w", path, err)
		}
	case err != nil:
		return nil, fmt.Errorf("archive file: %w", err)
	case info.Size() == 0:
		return nil, &CorruptError{Path: path, Reason: "the file is empty"}
	}
	v := &Store{path: path, runSizes: defaultRunSizes(), moved: make(chan struct{})}
	if err := v.open(readOnly); err != nil {
		return nil, err
	}
	if now, err := os.Stat(path); err == nil && info != nil && !os.SameFile(info, now) {
		// A compaction replaced the file while this call waited for the lock.
		_ = v.Close()
		return openStore(path, readOnly)
	}
	return v, nil
}

func openBolt(path string) (*bbolt.DB, error) {
	return bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockTimeout, FreelistType: bbolt.FreelistMapType})
}

// openBoltReadOnly loads the list of free pages, which [Store.CompactSize] needs.
func openBoltReadOnly(path string) (*bbolt.DB, error) {
	return bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockTimeout, FreelistType: bbolt.FreelistMapType, ReadOnly: true, PreLoadFreelist: true})
}

// checkFile calls CheckPages while it has the lock of a reader. bbolt reads only the meta pages for that.
func checkFile(path string) error {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockTimeout, ReadOnly: true})
	if err != nil {
		return err
	}
	defer db.Close()
	return CheckPages(path)
}

func (v *Store) open(readOnly bool) error {
	open := openBolt
	if readOnly {
		open = openBoltReadOnly
	}
	err := guard(func() (err error) {
		if err := checkFile(v.path); err != nil {
			return err
		}
		v.db, err = open(v.path)
		return err
	})
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return fmt.Errorf("archive file: %s: %w; stop that process, or if it is evtlog serve, give --server URL to append, tail, replay or backup", v.path, archive.ErrLocked)
	case errors.As(err, new(*CorruptError)):
		return err
	case IsDamage(err):
		return v.corrupt(0, err.Error())
	case err != nil:
		return fmt.Errorf("archive file: open %s: %w", v.path, err)
	}
	if err := v.view(v.load); err != nil {
		return errors.Join(err, guard(v.db.Close))
	}
	return nil
}

// load reads the state of the file into memory.
func (v *Store) load(tx *bbolt.Tx) error {
	// Another version may have no links.
	if raw := tx.Bucket(bucketState); raw == nil || !bytes.HasPrefix(raw.Get(keyFormat), format) {
		return fmt.Errorf("archive file: %s: %w; use the program that wrote it, or another path", v.path, ErrFormat)
	}
	v.committed.Store(int64(tx.ID()))
	state := tableOf(tx, bucketState)
	v.state = decodeState(state.Get(keyApplied))
	if b := state.Get(keyCut); len(b) == 8 {
		v.cut.Store(binary.BigEndian.Uint64(b))
	}
	cluster, clusterErr := v.checkedState(tx, keyCluster)
	member, memberErr := v.checkedState(tx, keyMember)
	_, _, membersErr := v.membersOf(tx)
	if err := errors.Join(clusterErr, memberErr, membersErr); err != nil {
		return err
	}
	v.cluster, v.member = string(cluster), string(member)
	if k, _ := tableOf(tx, bucketLog).Cursor().Below(sequenceKey(math.MaxUint64)); len(k) >= 8 {
		v.last = binary.BigEndian.Uint64(k)
	}
	if cut := v.LastCollected(); cut > 0 && cut >= v.last {
		return v.corrupt(v.last, "it is marked as swept, but the last entry never is")
	}
	return nil
}

// create writes a new file under another name and links it, so that a file at
// path is complete.
func create(path string) error {
	dir, name := filepath.Split(path)
	tmp, err := os.CreateTemp(filepath.Clean(dir), "."+name+".new-*")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(tmp.Name()) }()
	if err := tmp.Close(); err != nil {
		return err
	}
	db, err := openBolt(tmp.Name())
	if err != nil {
		return err
	}
	if err := errors.Join(db.Update(createTables), db.Close()); err != nil {
		return err
	}
	if err := os.Link(tmp.Name(), path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDir(filepath.Clean(dir))
}

func createTables(tx *bbolt.Tx) error {
	for _, name := range buckets {
		if err := createTable(tx, name); err != nil {
			return err
		}
	}
	return tableOf(tx, bucketState).Put(keyFormat, format)
}

func syncDir(dir string) error {
	if runtime.GOOS == "windows" {
		// Directories cannot be synced there, and need not be.
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// IsDamage reports whether bbolt rejected a file for its content, and not because
// the system could not open or read it.
func IsDamage(err error) bool {
	return errors.Is(err, archive.ErrCorrupt) || errors.Is(err, berrors.ErrInvalid) ||
		errors.Is(err, berrors.ErrVersionMismatch) || errors.Is(err, berrors.ErrChecksum)
}

// Path returns the path given to Open.
func (v *Store) Path() string { return v.path }

// Close waits for calls in progress and closes the file.
func (v *Store) Close() error {
	stopped := fmt.Errorf("archive file: %s: %w", v.path, evtlog.ErrStopped)
	before := v.failure.Swap(&stopped)
	if before != nil && errors.Is(*before, evtlog.ErrStopped) || v.stuck.Load() {
		return nil
	}
	v.mu.Lock()
	v.notify()
	v.mu.Unlock()
	return guard(v.db.Close)
}

// guard calls fn and turns a panic into an error. bbolt trusts the bytes of its
// file: a flipped bit makes it panic, or follow a pointer out of the mapped file,
// which without SetPanicOnFault would end the process.
func guard(fn func() error) (err error) {
	old := debug.SetPanicOnFault(true)
	defer func() {
		debug.SetPanicOnFault(old)
		switch p := recover().(type) {
		case nil:
		case damageError:
			err = p
		default:
			err = damageError(fmt.Sprint("reading the file panicked: ", p))
		}
	}()
	return fn()
}

// view calls fn with a read transaction. fn must be short: the file cannot grow
// meanwhile.
func (v *Store) view(fn func(tx *bbolt.Tx) error) error {
	if f := v.failure.Load(); f != nil {
		return *f
	}
	committed := v.committed.Load()
	err := guard(func() error {
		return v.db.View(func(tx *bbolt.Tx) error {
			if int64(tx.ID()) < committed {
				return v.corrupt(0, lostTransaction)
			}
			return fn(tx)
		})
	})
	return v.withPath(err)
}

// lostTransaction is the damage if a transaction begins with an older state than the one before.
const lostTransaction = "the newest meta page is damaged, so the last commit is missing"

// withPath names the file in an error that a table or bbolt has raised for damage.
func (v *Store) withPath(err error) error {
	var raised damageError
	if errors.As(err, &raised) {
		return v.corrupt(0, string(raised))
	}
	return err
}

// update calls fn with a write transaction and commits it with one fsync. An
// error of fn undoes it. If the commit fails, the error wraps ErrFull and nothing
// has changed, or it wraps ErrFailed.
func (v *Store) update(fn func(tx *bbolt.Tx) error) error {
	v.writeMu.Lock()
	defer v.writeMu.Unlock()
	if f := v.failure.Load(); f != nil {
		return *f
	}
	committed := v.committed.Load()
	tx, err := v.db.Begin(true)
	if err != nil {
		return fmt.Errorf("archive file: %s: %w", v.path, err)
	}
	id := tx.ID()
	if int64(id) <= committed {
		return errors.Join(v.corrupt(0, lostTransaction), tx.Rollback())
	}
	if err := guard(func() error { return fn(tx) }); err != nil {
		if undo := guard(tx.Rollback); undo != nil {
			v.stuck.Store(true)
			return v.fail(errors.Join(err, undo))
		}
		return v.withPath(err)
	}
	err = guard(tx.Commit)
	switch {
	case err == nil:
		v.committed.Store(int64(id))
		return nil
	case errors.Is(err, archive.ErrCorrupt):
		v.stuck.Store(guard(tx.Rollback) != nil)
	case isFull(err) && !v.visible(id):
		return fmt.Errorf("archive file: %s: %w: %w", v.path, ErrFull, err)
	}
	return v.fail(err)
}

// visible reports whether readers can see the transaction id. In doubt it returns true.
func (v *Store) visible(id int) bool {
	tx, err := v.db.Begin(false)
	if err != nil {
		return true
	}
	defer func() { _ = tx.Rollback() }()
	return tx.ID() >= id
}

func (v *Store) fail(cause error) error {
	err := fmt.Errorf("archive file: %s: %w: %w; check the disk, then restart the program", v.path, ErrFailed, cause)
	v.failure.CompareAndSwap(nil, &err)
	return *v.failure.Load()
}

var (
	// ErrFormat is returned by Open for a file that another program wrote, or
	// another version of this one. The file was not changed.
	ErrFormat = errors.New("not an archive file of this version")
	// ErrMember is returned by Append if the file belongs to a node of a cluster.
	// Append through the cluster.
	ErrMember = errors.New("the file belongs to a node of an archive cluster")
	// ErrFull is returned if the disk has no room. Nothing was written. Make room
	// and repeat the call.
	ErrFull = fmt.Errorf("%w for the archive", evtlog.ErrNoSpace)
	// ErrFailed is returned after a write has failed in a way that leaves its
	// outcome open. The volume serves nothing more. Check the disk, then restart
	// the program.
	ErrFailed = errors.New("archive file has failed")
)

// CorruptError names the bytes of a file that do not match their checksum. It wraps
// archive.ErrCorrupt. Restore the file from a copy.
type CorruptError struct {
	Path string
	// Sequence is the damaged entry; 0 if the damage is elsewhere.
	Sequence uint64
	Reason   string
}

// Error implements error.
func (e *CorruptError) Error() string {
	where := e.Path
	if e.Sequence != 0 {
		where = fmt.Sprintf("%s: entry %d", e.Path, e.Sequence)
	}
	return fmt.Sprintf("archive file: %s: %v: %s; restore the file from a copy", where, archive.ErrCorrupt, e.Reason)
}

// Unwrap returns archive.ErrCorrupt.
func (e *CorruptError) Unwrap() error { return archive.ErrCorrupt }

// damageError is damage that was found where the path of the file is not known.
type damageError string

func (e damageError) Error() string { return fmt.Sprintf("%v: %s", archive.ErrCorrupt, string(e)) }
func (e damageError) Unwrap() error { return archive.ErrCorrupt }

func (v *Store) corrupt(sequence uint64, reason string) error {
	return &CorruptError{Path: v.path, Sequence: sequence, Reason: reason}
}

// isFull reports whether a write found no room. bbolt turns some of these errors
// into text.
func isFull(err error) bool {
	for _, full := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG} {
		if errors.Is(err, full) || strings.HasSuffix(err.Error(), full.Error()) {
			return true
		}
	}
	return false
}
