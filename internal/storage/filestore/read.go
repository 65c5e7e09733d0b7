package filestore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Watermark implements archive.Archive.
func (v *Store) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	s, err := v.WaitForWatermark(ctx, stream, evtid.ID{})
	return s.Watermark, err
}

// Read implements archive.Archive. Neighbouring records share memory, at most
// 16 KiB: copy a record that is kept for long.
func (v *Store) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return block.Records(v.commits(ctx, stream, r, true), r.Reverse)
}

// Blocks is Read for callers that pass the records on as they are stored. A commit
// holds only records of the range, or none. With Reverse the newest commit comes first;
// within a commit, records are always in ascending order.
func (v *Store) Blocks(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[block.Block, error] {
	return v.commits(ctx, stream, r, false)
}

// commits is Commits. With reuse a commit is valid only until the next one is asked
// for.
func (v *Store) commits(ctx context.Context, stream evtlog.StreamName, r archive.Range, reuse bool) iter.Seq2[block.Block, error] {
	return func(yield func(block.Block, error) bool) {
		s, err := v.WaitForWatermark(ctx, stream, r.AtLeast)
		if err != nil {
			yield(block.Block{}, err)
			return
		}
		r.To = evtid.Earlier(cmp.Or(r.To, s.Watermark), s.Watermark)
		read := new(chunk)
		if reuse {
			read = chunks.Get().(*chunk)
			defer chunks.Put(read)
		}
		// One commit is enough for most windows.
		for limit := 1; r.After.Less(r.To); limit = chunkBytes {
			damaged, err := v.readChunk(stream, r, limit, read)
			for part, failure := range block.SelectEach(read.commits, read.part) {
				if failure == nil {
					failure = ctx.Err()
				}
				if failure != nil {
					err = fmt.Errorf("archive file: read %s: %w", stream, failure)
					break
				}
				if !yield(part, nil) {
					return
				}
			}
			r = read.rest(r)
			if err == nil && damaged != 0 {
				_, err = v.repair(damaged)
			}
			if err != nil {
				yield(block.Block{}, err)
				return
			}
			if len(read.commits) == 0 && damaged == 0 {
				return
			}
			if !reuse {
				read.memory = nil
			}
		}
	}
}

// WaitForWatermark waits until the watermark of a stream is at least id, and returns it and the floor.
func (v *Store) WaitForWatermark(ctx context.Context, stream evtlog.StreamName, id evtid.ID) (s archive.Stream, err error) {
	if err := ctx.Err(); err != nil {
		return s, fmt.Errorf("archive file: watermark of %s: %w", stream, err)
	}
	for {
		moved := v.Changed()
		err := v.view(func(tx *bbolt.Tx) (err error) {
			s, _, err = boundsOf(tx, stream)
			return err
		})
		if err != nil || !s.Watermark.Less(id) {
			return s, err
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return s, fmt.Errorf("archive file: read %s: %w: its watermark is %q, not %q: %w", stream, archive.ErrBehind, s.Watermark, id, ctx.Err())
		}
	}
}

// chunkBytes limits the size of the commits that one transaction reads, except that it always
// reads one. The transaction ends before a record is yielded. A long transaction of a slow
// reader would make the file grow.
const chunkBytes = 256 << 10

// chunk holds the commits that were read in one transaction.
type chunk struct {
	// part is the part of the range that the commits were read for.
	part    archive.Range
	commits []block.Block
	memory  []byte
}

// rest returns the part of r that follows the commits of the chunk.
func (c *chunk) rest(r archive.Range) archive.Range {
	if len(c.commits) == 0 {
		return r
	}
	last := c.commits[len(c.commits)-1]
	r, _ = r.Rest(evtid.Later(last.Prev, c.part.After), evtid.Earlier(last.Last, c.part.To))
	return r
}

// reset empties the chunk, and keeps its memory.
func (c *chunk) reset() {
	c.commits = c.commits[:0]
	c.memory = c.memory[:0]
}

// chunks keeps the memory of chunks between reads.
var chunks = sync.Pool{New: func() any { return new(chunk) }}

// readChunk reads the first commits that have records of the range, whole, until
// they have limit bytes. If it meets a damaged entry it stops there and returns the
// entry's sequence. It reads the floor each time, because that may rise during a read.
func (v *Store) readChunk(stream evtlog.StreamName, r archive.Range, limit int, into *chunk) (damaged uint64, err error) {
	into.reset()
	err = v.view(func(tx *bbolt.Tx) error {
		f, err := floorOf(tx, stream)
		if err != nil {
			return err
		}
		if r.Key != "" {
			damaged, err = v.readKey(tx, stream, f, r, limit, into)
			return err
		}
		parts, end := tier.PlanRead(stream, f, nil, r)
		if len(parts) == 0 {
			return end
		}
		into.part = parts[0]
		damaged, err = v.commitReader(tx, stream).read(into.part, limit, into)
		return err
	})
	return damaged, err
}

// readKey is readChunk for a range with a key. It reads only the commits that the index of keys names.
func (v *Store) readKey(tx *bbolt.Tx, stream evtlog.StreamName, f archive.Floor, r archive.Range, limit int, into *chunk) (damaged uint64, err error) {
	keys := keyIndexOf(tx, stream)
	kept := r
	kept.After = evtid.Later(r.After, f.Deleted)
	parts, end := tier.PlanRead(stream, f, keys.firstSpans(kept, 1), r)
	if len(parts) == 0 {
		return 0, end
	}
	// The chunk reaches from the first span to the next records that the file lacks.
	if r.Reverse {
		r.To = parts[0].To
	} else {
		r.After = parts[0].After
	}
	into.part, _ = tier.Clip(stream, f, r)
	commits := v.commitReader(tx, stream)
	rest := into.part
	for span := range keys.spans(into.part) {
		part := tier.Within(rest, span)
		if !part.After.Less(part.To) {
			continue // the commit before has all of it
		}
		damaged, err = commits.read(part, limit, into)
		if damaged != 0 || err != nil || len(into.memory) >= limit {
			break
		}
		last := into.commits[len(into.commits)-1]
		rest, _ = rest.Rest(last.Prev, last.Last)
	}
	return damaged, err
}

// commitReader reads commits of one stream within a transaction.
type commitReader struct {
	v       *Store
	stream  evtlog.StreamName
	prefix  []byte
	index   *cursor
	entries entryCursor
}

func (v *Store) commitReader(tx *bbolt.Tx, stream evtlog.StreamName) *commitReader {
	return &commitReader{
		v: v, stream: stream, prefix: indexPrefix(stream),
		index: tableOf(tx, bucketIndex).Cursor(), entries: entryCursor{c: tableOf(tx, bucketLog).Cursor()},
	}
}

// read is readChunk for a range that the index must cover. It adds to the commits of the chunk.
func (cr *commitReader) read(r archive.Range, limit int, into *chunk) (damaged uint64, err error) {
	// at is the next id of the range; the next commit must cover it.
	at := r.After.Next()
	next := func([]byte) (k, b []byte) { return cr.index.Next() }
	if r.Reverse {
		at = r.To
		next = cr.index.Below
	}
	for k, b := cr.index.Seek(indexKey(cr.stream, at)); bytes.HasPrefix(k, cr.prefix); k, b = next(k) {
		c, damaged, err := cr.load(k, b, into)
		if damaged != 0 || err != nil {
			return damaged, err
		}
		if !c.Prev.Less(at) || c.Last.Less(at) {
			break
		}
		into.commits = append(into.commits, c)
		if _, done := r.Rest(c.Prev, c.Last); done || len(into.memory) >= limit {
			return 0, nil
		}
		at = c.Last.Next()
		if r.Reverse {
			at = c.Prev
		}
	}
	return 0, cr.v.corrupt(0, fmt.Sprintf("the index of %s has no commit with %q", cr.stream, at))
}

// load copies the commit that a row of the index names into the memory of a chunk. If its entry
// fails the checksum, damaged is the entry's sequence.
func (cr *commitReader) load(k, b []byte, into *chunk) (c block.Block, damaged uint64, err error) {
	last, row, err := decodeIndex(cr.prefix, k, b)
	if err != nil {
		return c, 0, err
	}
	start := len(into.memory)
	into.memory = cr.entries.read(into.memory, row.sequence)
	e, ok := decodeEntry(row.sequence, into.memory[start:])
	if !ok {
		return c, row.sequence, nil
	}
	c, err = block.Parse(e.Data)
	if err != nil || c.Stream != cr.stream || c.Last != last {
		return c, 0, errors.Join(cr.v.corrupt(row.sequence, "the index names it for other records"), err)
	}
	return c, 0, nil
}

// Streams returns all streams, ordered by name.
func (v *Store) Streams() (streams []archive.Stream, err error) {
	err = v.view(func(tx *bbolt.Tx) error {
		names := append(streamsIn(tableOf(tx, bucketIndex)), streamsIn(tableOf(tx, bucketFloors))...)
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			s, last, err := boundsOf(tx, name)
			if err != nil {
				return err
			}
			s.Records = last.records - droppedRecords(tx, s, last)
			streams = append(streams, s)
		}
		return nil
	})
	return streams, err
}

// streamsIn returns the streams that have rows in a bucket.
func streamsIn(b table) (names []evtlog.StreamName) {
	c := b.Cursor()
	for k, _ := c.First(); k != nil; {
		name, _, _ := strings.Cut(string(k), "\x00")
		names = append(names, evtlog.StreamName(name))
		k, _ = c.Seek([]byte(name + "\x01"))
	}
	return names
}

// droppedRecords returns how many of last.records are in commits below the floor.
func droppedRecords(tx *bbolt.Tx, s archive.Stream, last row) uint64 {
	k, b := tableOf(tx, bucketIndex).Cursor().Seek(append(indexKey(s.Name, s.Floor.Dropped), 0))
	first, ok := decodeRow(b)
	if !ok || !bytes.HasPrefix(k, indexPrefix(s.Name)) {
		return last.records
	}
	return first.records - uint64(first.count)
}

// headerOf returns the header of an entry's commit, unchecked, or the zero Commit.
func headerOf(tx *bbolt.Tx, sequence uint64) block.Block {
	b := tableOf(tx, bucketLog).Get(partKey(sequence, 0))
	c, _ := block.Parse(b[min(entryHeader, len(b)):])
	return c
}

// Count implements archive.Archive. Each row of the index has the number of all records so far, so
// it reads one row and at most one commit for each cut.
func (v *Store) Count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	if err := tier.CheckCuts(cuts); err != nil {
		return nil, err
	}
	if _, err := v.WaitForWatermark(ctx, stream, cuts[len(cuts)-1]); err != nil {
		return nil, err
	}
	for {
		f, totals, err := v.totalsAbove(stream, cuts)
		if err != nil {
			return nil, err
		}
		counts, err := tier.PlanCount(stream, f, cuts)
		if err != nil {
			return nil, err
		}
		failure := tier.FillCounts(counts, func(id evtid.ID) (int64, error) {
			id = evtid.Later(id, f.Dropped)
			return v.recordsThrough(ctx, stream, id, totals[id])
		})
		now, err := v.Floor(ctx, stream)
		if err != nil {
			return nil, err
		}
		if now.Dropped != f.Dropped {
			continue // the commits were read with different floors
		}
		if failure != nil {
			return nil, failure
		}
		return counts, nil
	}
}

// total is the number of a stream's records through last, which is the end of a commit.
type total struct {
	last    evtid.ID
	records uint64
}

// totalsAbove returns the floor, and the first total above each cut and above Floor.Dropped. For an
// id at the end of the stream it returns the last one.
func (v *Store) totalsAbove(stream evtlog.StreamName, cuts []evtid.ID) (f archive.Floor, totals map[evtid.ID]total, err error) {
	totals = make(map[evtid.ID]total, len(cuts)+1)
	err = v.view(func(tx *bbolt.Tx) error {
		s, newest, err := boundsOf(tx, stream)
		if err != nil {
			return err
		}
		f = s.Floor
		prefix := indexPrefix(stream)
		index := tableOf(tx, bucketIndex).Cursor()
		for _, id := range append([]evtid.ID{f.Dropped}, cuts...) {
			k, b := index.Seek(append(indexKey(stream, id), 0))
			if !bytes.HasPrefix(k, prefix) {
				totals[id] = total{id, newest.records}
				continue
			}
			last, row, err := decodeIndex(prefix, k, b)
			if err != nil {
				return err
			}
			totals[id] = total{last, row.records}
		}
		return nil
	})
	return f, totals, err
}

// recordsThrough returns the number of records through an id, given the first total above it.
func (v *Store) recordsThrough(ctx context.Context, stream evtlog.StreamName, id evtid.ID, above total) (int64, error) {
	n := int64(above.records)
	if !id.Less(above.last) {
		return n, nil
	}
	for _, err := range tier.SkipGaps(ctx, v, stream, archive.Range{After: id, To: above.last}) {
		if err != nil {
			return 0, err
		}
		n--
	}
	return n, nil
}
