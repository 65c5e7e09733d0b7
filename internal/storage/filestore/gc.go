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

// The sweep deletes the rows that the floors have made useless. Each file is swept on its own, in
// steps: sweepPlan chooses the rows of a step, and the sweeper decides when, and deletes them.

const (
	// sweepBytes limits the work of one transaction.
	sweepBytes = 4 << 20
	// maxFree is the size of the free pages above which the sweep only keeps pace with the appends,
	// because bbolt writes its whole free list with each transaction. A pause might never end:
	// the free pages may be too scattered to be used.
	maxFree = 64 << 20
	// sweepEvery is the time between two sweeps.
	sweepEvery = 10 * time.Second
)

var sweepAge atomic.Int64

// SetGCAge replaces the hour for which entries are kept, for all files that this process
// opens afterwards. It is for test programs.
func SetGCAge(d time.Duration) { sweepAge.Store(int64(d)) }

// sweeper is the state of the sweep between two steps.
type sweeper struct {
	// pause is locked by a step, and read-locked by Verify and by each Snapshot and Export.
	pause sync.RWMutex
	// copied is the Unix time in nanoseconds when a snapshot was last read to its end.
	copied atomic.Int64
	// owed is the bytes that were applied minus those that were swept.
	owed atomic.Int64
	sweepPosition
}

// RunGC sweeps regularly until ctx ends. It leaves the entries of the last hour, so that a
// member that was away for less needs no snapshot.
func (v *Store) RunGC(ctx context.Context, failed func(error)) {
	age := cmp.Or(time.Duration(sweepAge.Load()), time.Hour)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(age/4, sweepEvery)):
		}
		if err := v.CollectGarbage(ctx, time.Now().Add(-age)); err != nil && ctx.Err() == nil && !errors.Is(err, evtlog.ErrStopped) {
			failed(fmt.Errorf("archive file: sweep %s: %w", v.path, err))
		}
	}
}

// CollectGarbage deletes useless entries that were stored before an instant, and the keys of deleted records.
func (v *Store) CollectGarbage(ctx context.Context, before time.Time) error {
	for v.freeBytes() <= maxFree || v.sweeper.owed.Load() > 0 {
		more, err := v.sweepStep(ctx, before)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

func (v *Store) freeBytes() int64 {
	stats := v.db.Stats()
	return int64(stats.FreePageN+stats.PendingPageN) * int64(os.Getpagesize())
}

// sweepStep sweeps in one transaction. more is true if it stopped at its limit.
func (v *Store) sweepStep(ctx context.Context, before time.Time) (more bool, err error) {
	s := &v.sweeper
	locked := s.pause.TryLock()
	if !locked {
		return false, nil
	}
	defer s.pause.Unlock()
	if s.copied.Load() > before.UnixNano() { // the receiver needs the entries after its snapshot
		return false, nil
	}
	p := &sweepPlan{sweepPosition: &s.sweepPosition, before: before, applied: v.State().Sequence, budget: sweepBytes}
	err = v.runSweepPlan(ctx, p)
	if err != nil {
		s.sweepPosition = sweepPosition{}
	}
	owed := s.owed.Add(-p.freed)
	if owed < -sweepBytes || p.budget > 0 {
		s.owed.Store(0)
	}
	return p.budget <= 0, err
}

// runSweepPlan lets a plan choose its rows, and deletes them.
func (v *Store) runSweepPlan(ctx context.Context, p *sweepPlan) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := v.view(p.choose); err != nil || len(p.rows) == 0 {
		return err
	}
	v.cut.Store(max(v.LastCollected(), p.cut)) // first, so that a hole is never mistaken for damage
	return v.update(func(tx *bbolt.Tx) error { return v.deleteRows(tx, p.rows) })
}

func (v *Store) deleteRows(tx *bbolt.Tx, rows []uselessRow) error {
	for _, r := range rows {
		if err := tableOf(tx, r.bucket).Delete(r.key); err != nil {
			return err
		}
	}
	return tableOf(tx, bucketState).Put(keyCut, sequenceKey(v.LastCollected()))
}

const (
	// keptChains is how many rows of the bucket "chains" stay.
	keptChains = 1024
	// rowCost is what a row takes from the budget of a step, besides its bytes.
	rowCost = 1 << 10
)

// sweepPosition says where the next step continues.
type sweepPosition struct {
	// turn counts the streams that were visited, so that a large one cannot starve the others.
	turn int
}

type uselessRow struct{ bucket, key []byte }

// sweepPlan chooses the rows of one step, and changes nothing in the file.
type sweepPlan struct {
	*sweepPosition
	before  time.Time
	applied uint64
	budget  int64

	rows []uselessRow
	// cut is the highest entry among the rows, freed the size of their values.
	cut   uint64
	freed int64
}

func (p *sweepPlan) choose(tx *bbolt.Tx) error {
	p.chooseChains(tx)
	streams := streamsIn(tableOf(tx, bucketFloors))
	if len(streams) == 0 {
		return nil // the log stays whole, so that Verify can check its chain
	}
	if err := p.chooseSpent(tx); err != nil {
		return err
	}
	for left := len(streams); left > 0 && p.budget > 0; left-- {
		p.turn = (p.turn + 1) % len(streams)
		stream := streams[p.turn]
		f, err := floorOf(tx, stream)
		if err != nil {
			return err
		}
		if err := p.chooseCommits(tx, stream, f.Dropped); err != nil {
			return err
		}
		p.chooseKeys(tx, stream, f.Deleted)
	}
	return nil
}

// chooseChains chooses all but the newest keptChains chains.
func (p *sweepPlan) chooseChains(tx *bbolt.Tx) {
	chains := tableOf(tx, bucketChains).Cursor()
	for k, b := chains.First(); k != nil && p.budget > 0; k, b = chains.Next() {
		if binary.BigEndian.Uint64(k)+keptChains*ChainInterval > p.applied {
			return
		}
		p.add(bucketChains, k, b)
	}
}

// chooseSpent chooses the entries that have no row in the index.
func (p *sweepPlan) chooseSpent(tx *bbolt.Tx) error {
	spent := tableOf(tx, bucketSpent).Cursor()
	for k, _ := spent.First(); k != nil && p.due(tx, binary.BigEndian.Uint64(k)); k, _ = spent.Next() {
		sequence := binary.BigEndian.Uint64(k)
		c := headerOf(tx, sequence)
		if r, _ := decodeRow(tableOf(tx, bucketIndex).Get(indexKey(c.Stream, c.Last))); r.sequence == sequence {
			return errIndex
		}
		p.addEntry(tx, sequence, bucketSpent, k)
	}
	return nil
}

// due reports whether this step may delete an entry. The age is that of the next entry, because
// raft needs an entry to send its successor.
func (p *sweepPlan) due(tx *bbolt.Tx, sequence uint64) bool {
	_, next := tableOf(tx, bucketLog).Cursor().Seek(sequenceKey(sequence + 1))
	return p.budget > 0 && sequence < p.applied && len(next) >= entryHeader && entryTime(next).Before(p.before)
}

func (p *sweepPlan) chooseCommits(tx *bbolt.Tx, stream evtlog.StreamName, dropped evtid.ID) error {
	index := tableOf(tx, bucketIndex).Cursor()
	prefix := indexPrefix(stream)
	for k, b := index.Seek(prefix); bytes.HasPrefix(k, prefix); k, b = index.Next() {
		last, r, err := decodeIndex(prefix, k, b)
		if err != nil || dropped.Less(last) || !p.due(tx, r.sequence) {
			return err
		}
		if c := headerOf(tx, r.sequence); c.Stream != stream || c.Last != last {
			return errIndex // a damaged row must not lead to the deletion of another commit
		}
		p.addEntry(tx, r.sequence, bucketIndex, k)
	}
	return nil
}

// chooseKeys chooses the runs that have only deleted records.
func (p *sweepPlan) chooseKeys(tx *bbolt.Tx, stream evtlog.StreamName, deleted evtid.ID) {
	x := keyIndexOf(tx, stream)
	for k, b := x.cursor.Seek(x.prefix); p.budget > 0; k, b = x.cursor.Next() {
		if r, _ := x.parse(k, b); r.end == 0 || r.end > block.Word(deleted) {
			return
		}
		p.add(bucketKeys, k, b)
	}
}

// addEntry adds the parts of an entry, and the row that names it.
func (p *sweepPlan) addEntry(tx *bbolt.Tx, sequence uint64, bucket, key []byte) {
	log := tableOf(tx, bucketLog).Cursor()
	prefix := sequenceKey(sequence)
	for k, b := log.Seek(prefix); bytes.HasPrefix(k, prefix); k, b = log.Next() {
		p.add(bucketLog, k, b)
	}
	p.add(bucket, key, nil)
	p.cut = max(p.cut, sequence)
}

func (p *sweepPlan) add(bucket, key, value []byte) {
	p.rows = append(p.rows, uselessRow{bucket: bucket, key: bytes.Clone(key)})
	p.freed += int64(len(value))
	p.budget -= int64(len(value)) + rowCost
}

// endOfTime is later than every entry, whichever clock has stamped it.
var endOfTime = time.Unix(0, math.MaxInt64)

// CompactSize estimates the size of the file after Compact. It changes nothing.
func (v *Store) CompactSize() (size int64, err error) {
	p := &sweepPlan{sweepPosition: new(sweepPosition), before: endOfTime, applied: v.State().Sequence, budget: math.MaxInt64}
	err = v.view(func(tx *bbolt.Tx) error {
		size = tx.Size()
		return p.choose(tx)
	})
	return size - v.freeBytes() - p.freed, err
}

// Compact sweeps entries of any age, copies the other rows to a new file, verifies that and
// renames it over the old one. Then it closes the volume, which must not be in use. After an error
// or a crash the path has a complete archive. The copied bytes are also written to progress.
func (v *Store) Compact(ctx context.Context, progress io.Writer) error {
	path, err := filepath.EvalSymlinks(v.path)
	if err != nil {
		return err
	}
	for more := true; more; {
		more, err = v.sweepStep(ctx, endOfTime)
		if err != nil {
			return err
		}
	}
	temporary := path + ".compact"
	defer func() { _ = os.Remove(temporary) }()
	if err := v.copyTo(ctx, temporary, progress); err != nil {
		if ctx.Err() != nil { // it has closed the snapshot, which has caused err
			return ctx.Err()
		}
		return err
	}
	if runtime.GOOS == "windows" { // it cannot replace an open file; elsewhere the lock must last
		_ = v.Close()
	}
	return errors.Join(Rename(temporary, path), v.Close())
}

func (v *Store) copyTo(ctx context.Context, path string, progress io.Writer) (err error) {
	s, err := v.Snapshot()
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
	// A node has confirmed the entries that it has not applied yet, so it must keep them.
	for sequence := s.State.Sequence + 1; sequence <= v.Last(); sequence++ {
		e, err := v.Entry(sequence)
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
