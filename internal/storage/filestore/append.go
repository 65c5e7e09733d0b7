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

// Append implements archive.Archive. Appends of several callers that wait at the
// same time share one transaction and its fsync.
//
// Besides the errors that archive.Archive names: ErrFull and ErrMember (nothing
// was written), ErrFailed and an ended context (the outcome is open), and
// evtlog.ErrStopped.
func (v *Store) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	commits, err := block.Encode(stream, prev, records)
	if err != nil {
		return evtid.ID{}, err
	}
	entries := make([]Entry, len(commits))
	for i := range commits {
		entries[i] = Entry{Data: commits[i].Data, parsed: &commits[i]}
	}
	result, err := v.write(ctx, stream, entries...)
	switch {
	case err != nil:
		return evtid.ID{}, err
	case !result.Accepted:
		return evtid.ID{}, &archive.ConflictError{Stream: stream, Prev: prev, Watermark: result.Watermark}
	}
	return result.Watermark, nil
}

// write stores and applies commits or drops, up to the first one that is rejected. It numbers their entries.
func (v *Store) write(ctx context.Context, stream evtlog.StreamName, entries ...Entry) (Result, error) {
	if err := ctx.Err(); err != nil {
		return Result{}, fmt.Errorf("archive file: write to %s: %w: nothing was written", stream, err)
	}
	r := &appendRequest{entries: entries, done: make(chan struct{})}
	v.appends.add(r)
	go v.writeAppends(r)
	select {
	case <-r.done:
		return r.result, r.err
	case <-ctx.Done():
		return Result{}, fmt.Errorf("archive file: write to %s: %w while it was written; read the watermark, or repeat the call", stream, ctx.Err())
	}
}

// appendRequest is one call of write.
type appendRequest struct {
	entries []Entry
	result  Result
	err     error
	done    chan struct{}
}

// appendQueue has the requests for the next transaction.
type appendQueue struct {
	// writing is held by the goroutine that writes.
	writing sync.Mutex
	mu      sync.Mutex
	waiting []*appendRequest
}

func (q *appendQueue) add(r *appendRequest) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, r)
}

// maxTransaction limits the size of the commits in one transaction.
const maxTransaction = 8 << 20

func (q *appendQueue) take() []*appendRequest {
	q.mu.Lock()
	defer q.mu.Unlock()
	n, size := 0, 0
	for ; n < len(q.waiting) && size < maxTransaction; n++ {
		for _, e := range q.waiting[n].entries {
			size += len(e.Data)
		}
	}
	taken := q.waiting[:n]
	q.waiting = q.waiting[n:]
	return taken
}

// writeAppends returns once r is written. The first caller writes all waiting requests for
// the other callers, too.
func (v *Store) writeAppends(r *appendRequest) {
	v.appends.writing.Lock()
	defer v.appends.writing.Unlock()
	for {
		select {
		case <-r.done:
			return
		default:
		}
		requests := v.appends.take()
		err := v.writeRequests(requests)
		for _, r := range requests {
			r.err = err
			close(r.done)
		}
	}
}

// writeRequests stores and applies the commits of all requests in one transaction.
func (v *Store) writeRequests(requests []*appendRequest) error {
	v.mu.Lock()
	last, member := v.last, v.member
	v.mu.Unlock()
	if member != "" {
		return fmt.Errorf("archive file: %s: %w (%s)", v.path, ErrMember, member)
	}
	now := time.Now()
	return v.update(func(tx *bbolt.Tx) error {
		a := v.newApplier(tx)
		for _, r := range requests {
			var err error
			last, err = a.writeRequest(r, last, now)
			if err != nil {
				return err
			}
		}
		v.endAt(tx, last)
		return a.save()
	})
}

// writeRequest stores and applies the entries of a request behind the entry last, up to the first
// one that is rejected. It sets the result of the request, and returns the new end of the log.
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
			// The commit was rejected, or is in the log already, so it gets no entry.
			a.state = before
			if !result.Accepted {
				break
			}
			continue
		}
		if err := putEntry(a.tx, e.Sequence, e.encode()); err != nil {
			return last, err
		}
		if err := a.markSpent(last, e, added); err != nil {
			return last, err
		}
		last++
	}
	return last, nil
}

// Result is the outcome of a commit.
type Result struct {
	// Watermark is the stream's watermark. If the commit was accepted, now or
	// before, it is the commit's last id.
	Watermark evtid.ID
	// Accepted is false if Prev was not the watermark. Nothing was archived.
	Accepted bool
	// Duplicate is true if the same commit was accepted before, so that the watermark did not move.
	Duplicate bool
}

// State returns how far the log has been applied.
func (v *Store) State() State {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.state
}

// Apply enters stored entries in the index, in one transaction, and returns a
// result for each. Entries at or below State().Sequence are skipped.
func (v *Store) Apply(entries []Entry) ([]Result, error) {
	results := make([]Result, len(entries))
	err := v.update(func(tx *bbolt.Tx) error {
		a := v.newApplier(tx)
		for i, e := range entries {
			if e.Sequence <= a.state.Sequence {
				continue
			}
			before := a.state.Sequence
			result, added, err := a.apply(e)
			if err != nil {
				return err
			}
			if err := a.markSpent(before, e, added); err != nil {
				return err
			}
			results[i] = result
		}
		return a.save()
	})
	return results, err
}

// HasBlock reports whether a commit has been accepted.
func (v *Store) HasBlock(c block.Block) (held bool, err error) {
	err = v.view(func(tx *bbolt.Tx) error {
		r, found := decodeRow(tableOf(tx, bucketIndex).Get(indexKey(c.Stream, c.Last)))
		held = found && r.hash == sha256.Sum256(c.Data)
		return nil
	})
	return held, err
}

func (v *Store) notify() {
	close(v.moved)
	v.moved = make(chan struct{})
}

// Changed returns a channel that is closed when more entries have been applied, or
// the volume is closed.
func (v *Store) Changed() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.moved
}

// applier applies entries within one transaction.
type applier struct {
	v     *Store
	index table
	tx    *bbolt.Tx
	state State
}

func (v *Store) newApplier(tx *bbolt.Tx) *applier {
	a := &applier{v: v, tx: tx, index: tableOf(tx, bucketIndex), state: v.State()}
	a.index.fillPages()
	return a
}

// save stores the new state. Once it is committed, the calls that wait for it are notified.
func (a *applier) save() error {
	a.tx.OnCommit(func() {
		a.v.mu.Lock()
		defer a.v.mu.Unlock()
		a.v.state = a.state
		a.v.notify()
	})
	return tableOf(a.tx, bucketState).Put(keyApplied, a.state.encode())
}

// apply applies the next entry. added is true if it holds a commit or drop that was
// accepted now and not before.
func (a *applier) apply(e Entry) (res Result, added bool, err error) {
	chains := tableOf(a.tx, bucketChains)
	for at := (a.state.Sequence/ChainInterval + 1) * ChainInterval; at < e.Sequence; at += ChainInterval {
		if err := chains.Put(sequenceKey(at), bytes.Clone(a.state.Chain[:])); err != nil {
			return res, false, err
		}
	}
	a.v.sweeper.owed.Add(int64(entryHeader + len(e.Data) + crcSize))
	switch {
	case e.isCommit():
		res, added, err = a.commit(e)
	case e.Type == TypeCommand:
		res, added, err = a.drop(e)
	case e.Type == TypeMembers:
		err = tableOf(a.tx, bucketState).Put(keyMembers, withChecksum(keyMembers, append(sequenceKey(e.Sequence), e.Data...)))
	}
	if err != nil {
		return res, false, err
	}
	a.state.Sequence, a.state.Term = e.Sequence, e.Term
	if e.Sequence%ChainInterval == 0 {
		err = chains.Put(sequenceKey(e.Sequence), bytes.Clone(a.state.Chain[:]))
	}
	return res, added, err
}

// commit compares the commit's Prev with the watermark and moves it.
func (a *applier) commit(e Entry) (res Result, added bool, err error) {
	c, err := e.parseCommit()
	if err != nil {
		return res, false, a.v.corrupt(e.Sequence, err.Error())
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
	next := row{sequence: e.Sequence, hash: hash, records: last.records + uint64(c.Count), count: uint32(c.Count)}
	a.state.Chain = nextChain(a.state.Chain, hash)
	return Result{Watermark: c.Last, Accepted: true}, true, a.index.Put(indexKey(c.Stream, c.Last), next.encode())
}

// markSpent notes the entries above after, up to e, that have no row in the index. raft does not
// pass its empty entries to Apply.
func (a *applier) markSpent(after uint64, e Entry, added bool) error {
	last := e.Sequence
	if added && e.isCommit() {
		last--
	}
	for sequence := after + 1; sequence <= last; sequence++ {
		if err := tableOf(a.tx, bucketSpent).Put(sequenceKey(sequence), []byte{}); err != nil {
			return err
		}
	}
	return nil
}

// boundsOf returns the floor and the watermark of a stream, and its last row.
func boundsOf(tx *bbolt.Tx, stream evtlog.StreamName) (archive.Stream, row, error) {
	f, err := floorOf(tx, stream)
	if err != nil {
		return archive.Stream{}, row{}, err
	}
	id, last, err := newest(tableOf(tx, bucketIndex).Cursor(), stream)
	return archive.Stream{Name: stream, Floor: f, Watermark: evtid.Later(id, tier.FloorEnd(f))}, last, err
}

// newest returns the last row of a stream and its id.
func newest(c *cursor, stream evtlog.StreamName) (evtid.ID, row, error) {
	prefix := indexPrefix(stream)
	behind := bytes.Clone(prefix)
	behind[len(behind)-1] = 1
	k, b := c.Below(behind)
	if !bytes.HasPrefix(k, prefix) {
		return evtid.ID{}, row{}, nil
	}
	return decodeIndex(prefix, k, b)
}

// Drop implements archive.Archive. Its other errors are those of Append.
func (v *Store) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, keys ...archive.KeySpan) error {
	drops, err := block.EncodeDrops(stream, to, keys)
	if err != nil {
		return err
	}
	for _, data := range drops {
		result, err := v.write(ctx, stream, Entry{Data: data})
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
func (v *Store) Floor(ctx context.Context, stream evtlog.StreamName) (archive.Floor, error) {
	s, err := v.WaitForWatermark(ctx, stream, evtid.ID{})
	return s.Floor, err
}

// Spans implements archive.Archive.
func (v *Store) Spans(ctx context.Context, stream evtlog.StreamName, r archive.Range, limit int) (spans []archive.Span, err error) {
	if err := tier.CheckLimit(limit); err != nil {
		return nil, err
	}
	s, err := v.WaitForWatermark(ctx, stream, r.AtLeast)
	if err != nil {
		return nil, err
	}
	if r.Key == "" {
		return nil, nil
	}
	r.To = cmp.Or(r.To, s.Watermark)
	err = v.view(func(tx *bbolt.Tx) error {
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
	f, ok := block.DecodeFloor(checked([]byte(stream), b))
	if b != nil && !ok {
		return f, fmt.Errorf("%w: the floor of %s is damaged", archive.ErrCorrupt, stream)
	}
	return f, nil
}

// drop applies a drop. changed is false if it was rejected or had no effect.
func (a *applier) drop(e Entry) (res Result, changed bool, err error) {
	d, err := block.ParseDrop(e.Data)
	if err != nil {
		return res, false, a.v.corrupt(e.Sequence, err.Error())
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

// addKeys adds spans to the index of keys. It leaves out deleted ids, whose runs may be half swept.
func (a *applier) addKeys(s archive.Stream, keys []block.KeySpan) error {
	places := placesWithin(placesOf(keys), block.Word(s.Floor.Deleted), math.MaxUint64)
	if len(places) == 0 {
		return nil
	}
	return keyIndexOf(a.tx, s.Name).add(places, a.v.runSizes)
}
