package filestore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// Raising a stream's floor only hides records. Garbage collection later deletes their log entries
// and index rows, so that bbolt can reuse the pages. Every node collects its own file
// independently. The work is split into bounded steps: a gcPlan selects obsolete rows in a read
// transaction, and a write transaction then deletes them.

const (
	// gcStepBytes limits how much one step deletes.
	gcStepBytes = 4 << 20
	// maxFreeBytes is the amount of free space above which the collector frees only as much as is
	// appended, because bbolt rewrites its whole free list in every transaction. The collector
	// cannot simply wait for the space to be reused, because the free pages may be too fragmented
	// for that.
	maxFreeBytes = 64 << 20
	// gcInterval is the time between two collections.
	gcInterval = 10 * time.Second
)

var gcAge atomic.Int64

// SetGCAge overrides how long a Raft node keeps obsolete entries (one hour by default) in all later calls of
// [Store.RunGC] in this process. It is intended for test programs.
func SetGCAge(d time.Duration) { gcAge.Store(int64(d)) }

// collector holds the state of garbage collection between steps.
type collector struct {
	// mu is write-locked during a step. Verify, Snapshot and Export hold a read lock to suspend
	// collection.
	mu sync.RWMutex
	// lastSnapshotAt is the time, in Unix nanoseconds, at which a snapshot was last read
	// completely.
	lastSnapshotAt atomic.Int64
	// debtBytes is the number of bytes applied minus the number collected. See maxFreeBytes.
	debtBytes atomic.Int64
	gcPosition
}

// RunGC periodically runs a checkpoint and collects garbage until ctx is done, and passes errors to failed.
// A Raft node keeps the entries of the last hour, so that another member can catch up without a snapshot
// after a shorter outage.
func (store *Store) RunGC(ctx context.Context, failed func(error)) {
	age := cmp.Or(time.Duration(gcAge.Load()), time.Hour)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(age/4, gcInterval)):
		}
		before := time.Now().Add(-age)
		if _, member := store.Identity(); member == "" {
			before = endOfTime
			store.keepBallast()
		}
		err := errors.Join(store.maintainWAL(), store.CollectGarbage(ctx, before))
		stopping := ctx.Err() != nil || errors.Is(err, evtlog.ErrStopped)
		if err != nil && !stopping {
			failed(fmt.Errorf("cannot reclaim space in %s: %w", store.path, err))
		}
	}
}

// CollectGarbage deletes obsolete entries that were stored before the given time, and the key index
// and key list rows of deleted records. It may leave work for a later call, for example while a snapshot is
// open.
func (store *Store) CollectGarbage(ctx context.Context, before time.Time) error {
	for store.freeBytes() <= maxFreeBytes || store.collector.debtBytes.Load() > 0 {
		more, err := store.collectStep(ctx, before)
		if err != nil {
			return err
		}
		if !more {
			return nil
		}
	}
	return nil
}

func (store *Store) freeBytes() int64 {
	stats := store.db.Stats()
	return int64(stats.FreePageN+stats.PendingPageN) * int64(os.Getpagesize())
}

// collectStep deletes one batch of obsolete rows. more is true if the step used up its budget.
func (store *Store) collectStep(ctx context.Context, before time.Time) (more bool, err error) {
	s := &store.collector
	locked := s.mu.TryLock()
	if !locked {
		return false, nil
	}
	defer s.mu.Unlock()
	if s.lastSnapshotAt.Load() > before.UnixNano() { // the receiver needs the entries after its snapshot
		return false, nil
	}
	p := &gcPlan{store: store, gcPosition: &s.gcPosition, before: before, applied: store.State().Sequence, budget: gcStepBytes}
	err = store.executePlan(ctx, p)
	if err != nil {
		s.gcPosition = gcPosition{}
	}
	owed := s.debtBytes.Add(-p.freedBytes)
	if owed < -gcStepBytes || p.budget > 0 {
		s.debtBytes.Store(0)
	}
	return p.budget <= 0, err
}

// executePlan fills p with obsolete rows and deletes them.
func (store *Store) executePlan(ctx context.Context, p *gcPlan) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := store.view(p.choose); err != nil {
		return err
	}
	if len(p.rows) == 0 && len(p.expired) == 0 {
		return nil
	}
	// Publish the boundary before deleting, so that no reader mistakes a missing entry for damage.
	store.lastCollected.Store(max(store.LastCollected(), p.lastSequence))
	return store.withBallast(func() error {
		return store.update(func(tx *bbolt.Tx) error { return store.deleteRows(tx, p) })
	})
}

func (store *Store) deleteRows(tx *bbolt.Tx, p *gcPlan) error {
	for _, e := range p.expired {
		if err := store.unlist(tx, e.stream, e.keys, e.deleted); err != nil {
			return err
		}
	}
	for _, r := range p.rows {
		if err := tableOf(tx, r.bucket).Delete(r.key); err != nil {
			return err
		}
	}
	return tableOf(tx, bucketState).Put(keyLastCollected, sequenceKey(store.LastCollected()))
}

const (
	// keptChains is the number of hash chain checkpoints that are retained.
	keptChains = 1024
	// rowCost is charged to a step's budget for each row, in addition to the size of its value.
	rowCost = 1 << 10
)

// gcPosition records where the next step resumes.
type gcPosition struct {
	// streamIndex rotates through the streams, so that a large stream cannot starve the others.
	streamIndex int
	listScans   map[evtlog.StreamName]listScan
}

type obsoleteRow struct{ bucket, key []byte }

// A gcPlan selects the rows that one step deletes. It does not modify the file.
type gcPlan struct {
	*gcPosition
	store   *Store
	before  time.Time
	applied uint64
	budget  int64

	rows    []obsoleteRow
	expired []expiredKeys
	// lastSequence is the highest sequence among the selected entries.
	lastSequence uint64
	// freedBytes is the total size of the selected values.
	freedBytes int64
}

func (p *gcPlan) choose(tx *bbolt.Tx) error {
	p.chooseChains(tx)
	streams := streamsIn(tableOf(tx, bucketFloors))
	if len(streams) == 0 {
		return nil // without any floor, keep the whole log so that Verify can recompute the hash chain
	}
	if err := p.chooseUnindexed(tx); err != nil {
		return err
	}
	for left := len(streams); left > 0 && p.budget > 0; left-- {
		p.streamIndex = (p.streamIndex + 1) % len(streams)
		stream := streams[p.streamIndex]
		f, err := floorOf(tx, stream)
		if err != nil {
			return err
		}
		if err := p.chooseBlocks(tx, stream, f.Dropped); err != nil {
			return err
		}
		p.chooseKeys(tx, stream, f.Deleted)
		p.chooseExpiredKeys(tx, stream, f.Deleted)
	}
	return nil
}

// chooseChains selects all hash chain checkpoints except the newest keptChains.
func (p *gcPlan) chooseChains(tx *bbolt.Tx) {
	chains := tableOf(tx, bucketChains).Cursor()
	for k, b := chains.First(); k != nil && p.budget > 0; k, b = chains.Next() {
		if binary.BigEndian.Uint64(k)+keptChains*ChainInterval > p.applied {
			return
		}
		p.add(bucketChains, k, b)
	}
}

// chooseUnindexed selects entries that hold no accepted block, such as drops and Raft's own
// entries.
func (p *gcPlan) chooseUnindexed(tx *bbolt.Tx) error {
	spent := tableOf(tx, bucketUnindexed).Cursor()
	for k, _ := spent.First(); k != nil && p.canDelete(tx, binary.BigEndian.Uint64(k)); k, _ = spent.Next() {
		sequence := binary.BigEndian.Uint64(k)
		c := headerOf(tx, sequence)
		if r, _ := decodeRow(tableOf(tx, bucketIndex).Get(indexKey(c.Stream, c.Last))); r.sequence == sequence {
			return errIndex
		}
		p.addEntry(tx, sequence, bucketUnindexed, k)
	}
	return nil
}

// canDelete reports whether this step may delete an entry. It tests the age of the following entry,
// because Raft needs an entry in order to replicate its successor.
func (p *gcPlan) canDelete(tx *bbolt.Tx, sequence uint64) bool {
	_, next := tableOf(tx, bucketLog).Cursor().Seek(sequenceKey(sequence + 1))
	return p.budget > 0 && sequence < p.applied && len(next) >= entryHeader && entryTime(next).Before(p.before)
}

// chooseBlocks selects the blocks whose records are all at or below dropped.
func (p *gcPlan) chooseBlocks(tx *bbolt.Tx, stream evtlog.StreamName, dropped evtid.ID) error {
	index := tableOf(tx, bucketIndex).Cursor()
	prefix := indexPrefix(stream)
	for k, b := index.Seek(prefix); bytes.HasPrefix(k, prefix); k, b = index.Next() {
		last, r, err := decodeIndex(prefix, k, b)
		if err != nil {
			return err
		}
		if dropped.Less(last) || !p.canDelete(tx, r.sequence) {
			return nil
		}
		if c := headerOf(tx, r.sequence); c.Stream != stream || c.Last != last {
			return errIndex // a damaged row must not lead to the deletion of another block
		}
		p.addEntry(tx, r.sequence, bucketIndex, k)
	}
	return nil
}

// chooseKeys selects the sorted runs of the key index that refer only to deleted records.
func (p *gcPlan) chooseKeys(tx *bbolt.Tx, stream evtlog.StreamName, deleted evtid.ID) {
	x := keyIndexOf(tx, stream)
	for k, b := x.cursor.Seek(x.prefix); p.budget > 0; k, b = x.cursor.Next() {
		if r, _ := x.parse(k, b); r.end == 0 || r.end > block.Word(deleted) {
			return
		}
		p.add(bucketKeys, k, b)
	}
}

// addEntry selects all parts of a log entry, and the row in bucket that refers to the entry.
func (p *gcPlan) addEntry(tx *bbolt.Tx, sequence uint64, bucket, key []byte) {
	log := tableOf(tx, bucketLog).Cursor()
	prefix := sequenceKey(sequence)
	for k, b := log.Seek(prefix); bytes.HasPrefix(k, prefix); k, b = log.Next() {
		p.add(bucketLog, k, b)
	}
	p.add(bucket, key, nil)
	p.lastSequence = max(p.lastSequence, sequence)
}

func (p *gcPlan) add(bucket, key, value []byte) {
	p.rows = append(p.rows, obsoleteRow{bucket: bucket, key: bytes.Clone(key)})
	p.freedBytes += int64(len(value))
	p.budget -= int64(len(value)) + rowCost
}

// endOfTime is later than the time of any entry, even if the writer's clock was wrong.
var endOfTime = time.Unix(0, math.MaxInt64)

// CompactSize estimates the size of the file after Compact. It changes nothing.
func (store *Store) CompactSize() (size int64, err error) {
	p := &gcPlan{store: store, gcPosition: new(gcPosition), before: endOfTime, applied: store.State().Sequence, budget: math.MaxInt64}
	err = store.view(func(tx *bbolt.Tx) error {
		size = tx.Size()
		return p.choose(tx)
	})
	recent, _ := store.tail.cut()
	for _, blocks := range recent {
		size += int64(block.Size(blocks))
	}
	return size - store.freeBytes() - p.freedBytes, err
}

// Compact shrinks the file. It collects garbage of any age, copies the remaining rows to a new
// file, verifies the copy, renames it over the original and closes the Store. The copied bytes are
// also written to progress.
//
// The Store must not be in use. Even after an error or a crash, the path holds a complete archive.
func (store *Store) Compact(ctx context.Context, progress io.Writer) error {
	path, err := filepath.EvalSymlinks(store.path)
	if err != nil {
		return err
	}
	if err := store.removeWAL(); err != nil {
		return err
	}
	for more := true; more; {
		more, err = store.collectStep(ctx, endOfTime)
		if err != nil {
			return err
		}
	}
	temporary := path + ".compact"
	defer func() { _ = os.Remove(temporary) }()
	if err := store.copyTo(ctx, temporary, progress); err != nil {
		if ctx.Err() != nil { // cancellation closed the snapshot, which caused err
			return ctx.Err()
		}
		return err
	}
	// Windows cannot replace an open file; elsewhere, keep the lock during the rename
	if runtime.GOOS == "windows" {
		_ = store.Close()
	}
	return errors.Join(Rename(temporary, path), store.Close())
}

func (store *Store) copyTo(ctx context.Context, path string, progress io.Writer) (err error) {
	s, err := store.Snapshot()
	if err != nil {
		return err
	}
	defer s.Close()
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	to, err := Load(path, io.TeeReader(s, progress))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	// A snapshot omits unapplied entries. Copy them too, because the node has acknowledged them to
	// the Raft leader.
	for sequence := s.State.Sequence + 1; sequence <= store.Last(); sequence++ {
		e, err := store.Entry(sequence)
		if err != nil {
			return err
		}
		if err := to.StoreEntries([]Entry{e}); err != nil {
			return err
		}
	}
	_, err = to.Verify(ctx)
	return err
}
