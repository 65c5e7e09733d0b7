package filestore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Append implements [archive.Archive]. Concurrent appends are committed together in one
// transaction.
//
// After [ErrFull] or [ErrMember], nothing was written. After [ErrFailed] or a context error, the
// records may or may not have been written. A closed Store returns evtlog.ErrStopped.
func (store *Store) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	blocks, err := block.Encode(stream, prev, records)
	if err != nil {
		return evtid.ID{}, err
	}
	entries := make([]Entry, len(blocks))
	size := 0
	for i := range blocks {
		entries[i] = Entry{Data: blocks[i].Data, parsed: &blocks[i]}
		size += len(blocks[i].Data)
	}
	// Internal streams may use the reserve, so that streams still open and groups save their positions.
	if err := store.checkRoom(ctx, size); err != nil && !stream.IsInternal() {
		return evtid.ID{}, err
	}
	result, err := store.write(ctx, stream, entries...)
	switch {
	case err != nil:
		return evtid.ID{}, err
	case !result.Accepted:
		return evtid.ID{}, &archive.ConflictError{Stream: stream, Prev: prev, Watermark: result.Watermark}
	}
	return result.Watermark, nil
}

// write assigns sequences to entries, and stores and applies them. It stops at the first rejected
// entry, and returns the result of the last entry that it processed.
func (store *Store) write(ctx context.Context, stream evtlog.StreamName, entries ...Entry) (Result, error) {
	if err := ctx.Err(); err != nil {
		return Result{}, fmt.Errorf("cannot write %s to the archive file (nothing was written): %w", stream, err)
	}
	r := &appendRequest{entries: entries, done: make(chan struct{})}
	store.appends.add(r)
	go store.writeAppends(r)
	select {
	case <-r.done:
		return r.result, r.err
	case <-ctx.Done():
		return Result{}, fmt.Errorf("outcome of writing %s to the archive file is uncertain: %w; check the watermark, or retry the call", stream, ctx.Err())
	}
}

// An appendRequest is a pending call of write. result and err are valid once done is closed.
type appendRequest struct {
	entries []Entry
	result  Result
	err     error
	done    chan struct{}
}

// appendQueue collects concurrent requests for group commit.
type appendQueue struct {
	// writerMu is held by the goroutine that is draining the queue.
	writerMu sync.Mutex
	mu       sync.Mutex
	waiting  []*appendRequest
}

func (q *appendQueue) add(r *appendRequest) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, r)
}

// maxTransactionBytes is the size at which a write transaction stops accepting more data.
const maxTransactionBytes = 8 << 20

func (q *appendQueue) take() []*appendRequest {
	q.mu.Lock()
	defer q.mu.Unlock()
	n, size := 0, 0
	for ; n < len(q.waiting) && size < maxTransactionBytes; n++ {
		for _, e := range q.waiting[n].entries {
			size += len(e.Data)
		}
	}
	taken := q.waiting[:n]
	q.waiting = q.waiting[n:]
	return taken
}

// writeAppends commits batches of queued requests until r is done. Another goroutine may already
// have committed r as part of its own batch.
func (store *Store) writeAppends(r *appendRequest) {
	store.appends.writerMu.Lock()
	defer store.appends.writerMu.Unlock()
	for {
		select {
		case <-r.done:
			return
		default:
		}
		requests := store.appends.take()
		err := store.writeRequests(requests)
		for _, r := range requests {
			r.err = err
			close(r.done)
		}
	}
}

// writeRequests stores and applies the blocks of all requests in one transaction.
func (store *Store) writeRequests(requests []*appendRequest) error {
	store.mu.Lock()
	last, member := store.last, store.member
	store.mu.Unlock()
	if member != "" {
		return fmt.Errorf("cannot write to %s: %w (member %s)", store.path, ErrMember, member)
	}
	now := time.Now()
	return store.update(func(tx *bbolt.Tx) error {
		a := store.newApplier(tx)
		for _, r := range requests {
			var err error
			last, err = a.writeRequest(r, last, now)
			if err != nil {
				return err
			}
		}
		store.setLastOnCommit(tx, last)
		return a.save()
	})
}

// writeRequest appends and applies the entries of r after the sequence last, stopping at the first
// rejected entry. It sets r.result and returns the new last sequence.
func (a *applier) writeRequest(r *appendRequest, last uint64, now time.Time) (uint64, error) {
	for _, e := range r.entries {
		e.Sequence = last + 1
		e.Type = TypeCommand
		e.Time = now
		before := a.state
		result, added, err := a.apply(e)
		if err != nil {
			return last, err
		}
		r.result = result
		if !added {
			// The command was rejected or had no effect, so do not store it.
			a.state = before
			if !result.Accepted {
				break
			}
			continue
		}
		if err := putEntry(a.tx, e.Sequence, e.encode()); err != nil {
			return last, err
		}
		if err := a.markUnindexed(last, e, added); err != nil {
			return last, err
		}
		last++
	}
	return last, nil
}

// Result is the outcome of applying a block or a drop.
type Result struct {
	// Watermark is the last ID of an accepted block, even if the block is a duplicate. In all other
	// cases it is the stream's watermark before the command.
	Watermark evtid.ID
	// Accepted is false if the command conflicts with the stream's watermark, in which case nothing
	// has changed.
	Accepted bool
	// Duplicate is true if the same block was accepted before, so that the watermark did not move.
	Duplicate bool
}

// State returns how far the log has been applied.
func (store *Store) State() State {
	store.mu.Lock()
	defer store.mu.Unlock()
	return store.state
}

// Apply applies entries that [Store.StoreEntries] has stored, in one transaction, and returns one
// result per entry. Entries that were already applied are skipped and have a zero result.
func (store *Store) Apply(entries []Entry) ([]Result, error) {
	results := make([]Result, len(entries))
	err := store.update(func(tx *bbolt.Tx) error {
		a := store.newApplier(tx)
		for i, e := range entries {
			if e.Sequence <= a.state.Sequence {
				continue
			}
			before := a.state.Sequence
			result, added, err := a.apply(e)
			if err != nil {
				return err
			}
			if err := a.markUnindexed(before, e, added); err != nil {
				return err
			}
			results[i] = result
		}
		return a.save()
	})
	return results, err
}

// HasBlock reports whether the index contains a block with exactly these bytes.
func (store *Store) HasBlock(c block.Block) (held bool, err error) {
	err = store.view(func(tx *bbolt.Tx) error {
		r, found := decodeRow(tableOf(tx, bucketIndex).Get(indexKey(c.Stream, c.Last)))
		held = found && r.hash == sha256.Sum256(c.Data)
		return nil
	})
	return held, err
}

// notify wakes the callers that wait on Changed. The caller must hold mu.
func (store *Store) notify() {
	close(store.changed)
	store.changed = make(chan struct{})
}

// Changed returns a channel that is closed when more entries have been applied or the Store is
// closed.
func (store *Store) Changed() <-chan struct{} {
	store.mu.Lock()
	defer store.mu.Unlock()
	return store.changed
}

// applier applies entries within one transaction.
type applier struct {
	store *Store
	index table
	tx    *bbolt.Tx
	state State
}

func (store *Store) newApplier(tx *bbolt.Tx) *applier {
	a := &applier{store: store, tx: tx, index: tableOf(tx, bucketIndex), state: store.State()}
	a.index.fillPages()
	return a
}

// save writes the new State, and publishes it to waiting readers when the transaction commits.
func (a *applier) save() error {
	a.tx.OnCommit(func() {
		a.store.mu.Lock()
		defer a.store.mu.Unlock()
		a.store.state = a.state
		a.store.notify()
	})
	return tableOf(a.tx, bucketState).Put(keyApplied, a.state.encode())
}

// apply applies the next entry. added is true if the entry is a block or drop that changed the
// archive.
func (a *applier) apply(e Entry) (res Result, added bool, err error) {
	for at := (a.state.Sequence/ChainInterval + 1) * ChainInterval; at < e.Sequence; at += ChainInterval {
		if err := a.saveChain(at); err != nil {
			return res, false, err
		}
	}
	a.store.collector.debtBytes.Add(int64(entryHeader + len(e.Data) + crcSize))
	switch {
	case e.isBlock():
		res, added, err = a.applyBlock(e)
	case e.Type == TypeCommand:
		res, added, err = a.applyDrop(e)
	case e.Type == TypeMembers:
		err = tableOf(a.tx, bucketState).Put(keyMembers, withChecksum(keyMembers, append(sequenceKey(e.Sequence), e.Data...)))
	}
	if err != nil {
		return res, false, err
	}
	a.state.Sequence, a.state.Term = e.Sequence, e.Term
	if e.Sequence%ChainInterval == 0 {
		err = a.saveChain(e.Sequence)
	}
	return res, added, err
}

// saveChain stores the current hash chain as the checkpoint at sequence.
func (a *applier) saveChain(sequence uint64) error {
	return tableOf(a.tx, bucketChains).Put(sequenceKey(sequence), a.state.Chain[:])
}

// applyBlock indexes a block if its Prev equals the stream's watermark. Otherwise it reports the
// block as a duplicate or rejects it.
func (a *applier) applyBlock(e Entry) (res Result, added bool, err error) {
	c, err := e.parseBlock()
	if err != nil {
		return res, false, a.store.corrupt(e.Sequence, err.Error())
	}
	s, last, err := boundsOf(a.tx, c.Stream)
	if err != nil {
		return res, false, err
	}
	hash := sha256.Sum256(e.Data)
	if s.Watermark != c.Prev {
		before, found := decodeRow(a.index.Get(indexKey(c.Stream, c.Last)))
		if found && before.hash == hash {
			return Result{Watermark: c.Last, Accepted: true, Duplicate: true}, false, nil
		}
		return Result{Watermark: s.Watermark}, false, nil
	}
	keys, err := c.Keys()
	if err != nil {
		return res, false, err
	}
	if err := a.addKeys(s, keys); err != nil {
		return res, false, err
	}
	next := indexRow{sequence: e.Sequence, hash: hash, totalRecords: last.totalRecords + uint64(c.Count), count: uint32(c.Count)}
	a.state.Chain = nextChain(a.state.Chain, hash)
	return Result{Watermark: c.Last, Accepted: true}, true, a.index.Put(indexKey(c.Stream, c.Last), next.encode())
}

// markUnindexed records which entries in (after, e.Sequence] have no row in the block index, so
// that garbage collection can find them. The range can span several entries, because Raft does not
// pass its no-op entries to Apply.
func (a *applier) markUnindexed(after uint64, e Entry, added bool) error {
	last := e.Sequence
	if added && e.isBlock() {
		last--
	}
	for sequence := after + 1; sequence <= last; sequence++ {
		if err := tableOf(a.tx, bucketUnindexed).Put(sequenceKey(sequence), []byte{}); err != nil {
			return err
		}
	}
	return nil
}

// boundsOf returns a stream's floor and watermark, and the index row of its newest block.
func boundsOf(tx *bbolt.Tx, stream evtlog.StreamName) (archive.Stream, indexRow, error) {
	f, err := floorOf(tx, stream)
	if err != nil {
		return archive.Stream{}, indexRow{}, err
	}
	id, last, err := newestBlock(tableOf(tx, bucketIndex).Cursor(), stream)
	return archive.Stream{Name: stream, Floor: f, Watermark: evtid.Later(id, tier.FloorEnd(f))}, last, err
}

// newestBlock returns the last ID and the index row of a stream's newest block, or zero values if
// there is none.
func newestBlock(c *cursor, stream evtlog.StreamName) (evtid.ID, indexRow, error) {
	prefix := indexPrefix(stream)
	behind := bytes.Clone(prefix)
	behind[len(behind)-1] = 1
	k, b := c.Below(behind)
	if !bytes.HasPrefix(k, prefix) {
		return evtid.ID{}, indexRow{}, nil
	}
	return decodeIndex(prefix, k, b)
}

// Drop implements [archive.Archive]. It can also return the errors listed for [Store.Append].
func (store *Store) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, keys ...archive.KeySpan) error {
	drops, err := block.EncodeDrops(stream, to, keys)
	if err != nil {
		return err
	}
	for _, data := range drops {
		var result Result
		err := store.withBallast(func() (err error) {
			result, err = store.write(ctx, stream, Entry{Data: data})
			return err
		})
		if err != nil {
			return err
		}
		if !result.Accepted {
			return tier.FloorConflict(stream, to, result.Watermark)
		}
	}
	return nil
}

// Floor implements archive.Archive.
func (store *Store) Floor(ctx context.Context, stream evtlog.StreamName) (archive.Floor, error) {
	s, err := store.WaitForWatermark(ctx, stream, evtid.ID{})
	return s.Floor, err
}

// Spans implements archive.Archive.
func (store *Store) Spans(ctx context.Context, stream evtlog.StreamName, r archive.Range, limit int) (spans []archive.Span, err error) {
	if err := tier.CheckLimit(limit); err != nil {
		return nil, err
	}
	s, err := store.WaitForWatermark(ctx, stream, r.AtLeast)
	if err != nil {
		return nil, err
	}
	if r.Key == "" {
		return nil, nil
	}
	r.To = cmp.Or(r.To, s.Watermark)
	err = store.view(func(tx *bbolt.Tx) error {
		f, err := floorOf(tx, stream)
		if err != nil {
			return err
		}
		r.After = evtid.Later(r.After, f.Deleted)
		spans = keyIndexOf(tx, stream).firstSpans(r, limit)
		return nil
	})
	return spans, err
}

func floorOf(tx *bbolt.Tx, stream evtlog.StreamName) (archive.Floor, error) {
	b := tableOf(tx, bucketFloors).Get([]byte(stream))
	f, ok := block.DecodeFloor(stripChecksum([]byte(stream), b))
	if b != nil && !ok {
		return f, fmt.Errorf("%w: the stored range of deleted and uploaded records of %s is damaged", archive.ErrCorrupt, stream)
	}
	return f, nil
}

// applyDrop raises a floor and indexes the drop's keys. changed is false if the drop was rejected
// or had no effect.
func (a *applier) applyDrop(e Entry) (res Result, changed bool, err error) {
	d, err := block.ParseDrop(e.Data)
	if err != nil {
		return res, false, a.store.corrupt(e.Sequence, err.Error())
	}
	s, _, err := boundsOf(a.tx, d.Stream)
	if err != nil {
		return res, false, err
	}
	raised, ok := tier.RaiseFloor(s.Floor, d.Floor, s.Watermark)
	res = Result{Watermark: s.Watermark, Accepted: ok}
	value := block.EncodeFloor(raised)
	noEffect := len(d.Keys) == 0 && bytes.Equal(value, block.EncodeFloor(s.Floor))
	if !ok || noEffect {
		return res, false, nil
	}
	if err := a.addKeys(s, d.Keys); err != nil {
		return res, false, err
	}
	name := []byte(d.Stream)
	return res, true, tableOf(a.tx, bucketFloors).Put(name, withChecksum(name, value))
}

// addKeys adds spans to the key index. It omits deleted IDs, because that part of the index may be
// partly garbage-collected.
func (a *applier) addKeys(s archive.Stream, keys []block.KeySpan) error {
	postings := postingsWithin(postingsOf(keys), block.Word(s.Floor.Deleted), math.MaxUint64)
	if len(postings) == 0 {
		return nil
	}
	return keyIndexOf(a.tx, s.Name).add(postings, a.store.runSizes)
}
