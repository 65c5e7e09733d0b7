package logfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/commit"
)

// Watermark implements archive.Archive.
func (v *Volume) Watermark(ctx context.Context, stream evtlog.StreamName) (w evtid.ID, err error) {
	if err := ctx.Err(); err != nil {
		return w, fmt.Errorf("volume: watermark of %s: %w", stream, err)
	}
	err = v.view(func(tx *bbolt.Tx) (err error) {
		w, _, err = newest(tx.Bucket(bucketIndex).Cursor(), stream)
		return err
	})
	return w, err
}

// Read implements archive.Archive. Neighbouring records share memory, at most
// 16 KiB: copy a record that is kept for long.
func (v *Volume) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return commit.Records(v.commits(ctx, stream, r, true), r.Reverse)
}

// Commits is Read for those who pass the records on as they are stored. A commit
// holds only records of the range. With Reverse the newest commit comes first;
// within a commit, records are always in ascending order.
func (v *Volume) Commits(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[commit.Commit, error] {
	return v.commits(ctx, stream, r, false)
}

// commits is Commits. With reuse a commit is valid only until the next one is asked
// for.
func (v *Volume) commits(ctx context.Context, stream evtlog.StreamName, r archive.Range, reuse bool) iter.Seq2[commit.Commit, error] {
	return func(yield func(commit.Commit, error) bool) {
		w, err := v.reach(ctx, stream, r.AtLeast)
		if err != nil {
			yield(commit.Commit{}, err)
			return
		}
		if r.To.IsZero() || w.Less(r.To) {
			r.To = w
		}
		read := new(chunk)
		if reuse {
			read = chunks.Get().(*chunk)
			defer chunks.Put(read)
		}
		// One commit is enough for most windows.
		for limit := 1; r.After.Less(r.To); limit = chunkBytes {
			damaged, err := v.readChunk(stream, r, limit, read)
			for _, c := range read.commits {
				if ctx.Err() != nil {
					err = fmt.Errorf("volume: read %s: %w", stream, ctx.Err())
					break
				}
				if part := c.Within(r.After, r.To); part.Count > 0 && !yield(part, nil) {
					return
				}
				r, _ = r.Rest(c.Prev, c.Last)
			}
			if err == nil && damaged != 0 {
				_, err = v.repair(damaged)
			}
			if err != nil {
				yield(commit.Commit{}, err)
				return
			}
			if !reuse {
				read.memory = nil
			}
		}
	}
}

// reach waits until the watermark of a stream is at least id, and returns it.
func (v *Volume) reach(ctx context.Context, stream evtlog.StreamName, id evtid.ID) (evtid.ID, error) {
	for {
		moved := v.Moved()
		w, err := v.Watermark(ctx, stream)
		if err != nil || !w.Less(id) {
			return w, err
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return w, fmt.Errorf("volume: read %s: %w: its watermark is %q, not %q: %w", stream, archive.ErrBehind, w, id, ctx.Err())
		}
	}
}

// chunkBytes limits the size of the commits that one transaction reads, except that it always
// reads one. The transaction ends before a record is yielded. A long transaction of a slow
// reader would make the file grow.
const chunkBytes = 256 << 10

// chunk holds the commits that were read in one transaction.
type chunk struct {
	commits []commit.Commit
	memory  []byte
}

// chunks keeps the memory of chunks between reads.
var chunks = sync.Pool{New: func() any { return new(chunk) }}

// readChunk reads the first commits that have records of the range, whole, until
// they have limit bytes. If it meets a damaged entry it stops there and returns the
// entry's sequence.
func (v *Volume) readChunk(stream evtlog.StreamName, r archive.Range, limit int, into *chunk) (damaged uint64, err error) {
	into.commits, into.memory = into.commits[:0], into.memory[:0]
	prefix := indexPrefix(stream)
	err = v.view(func(tx *bbolt.Tx) error {
		index := tx.Bucket(bucketIndex).Cursor()
		entries := entryCursor{c: tx.Bucket(bucketLog).Cursor()}
		// at is the next id of the range; the next commit must cover it.
		at, next := r.After.Next(), index.Next
		if r.Reverse {
			at, next = r.To, index.Prev
		}
		for k, b := index.Seek(indexKey(stream, at)); bytes.HasPrefix(k, prefix) && len(into.memory) < limit; k, b = next() {
			last, row, err := decodeIndex(prefix, k, b)
			if err != nil {
				return err
			}
			start := len(into.memory)
			into.memory = entries.read(into.memory, row.sequence)
			e, ok := decodeEntry(row.sequence, into.memory[start:])
			if !ok {
				damaged = row.sequence
				return nil
			}
			c, err := commit.Parse(e.Data)
			if err != nil || c.Stream != stream || c.Last != last {
				return errors.Join(v.corrupt(row.sequence, "the index names it for other records"), err)
			}
			if !c.Prev.Less(at) || c.Last.Less(at) {
				break
			}
			into.commits = append(into.commits, c)
			done := !c.Last.Less(r.To)
			if at = c.Last.Next(); r.Reverse {
				at, done = c.Prev, !r.After.Less(c.Prev)
			}
			if done {
				return nil
			}
		}
		if len(into.memory) < limit {
			return v.corrupt(0, fmt.Sprintf("the index of %s has no commit with %q", stream, at))
		}
		return nil
	})
	return damaged, err
}

// Streams returns all streams, ordered by name.
func (v *Volume) Streams() (streams []archive.Stream, err error) {
	err = v.view(func(tx *bbolt.Tx) error {
		c := tx.Bucket(bucketIndex).Cursor()
		for k, _ := c.First(); k != nil; {
			name, _, _ := bytes.Cut(k, []byte{0})
			s := archive.Stream{Name: evtlog.StreamName(name)}
			w, last, err := newest(c, s.Name)
			if err != nil {
				return err
			}
			s.Watermark, s.Records = w, last.records
			streams = append(streams, s)
			k, _ = c.Next()
		}
		return nil
	})
	return streams, err
}
