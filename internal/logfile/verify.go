package logfile

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/commit"
)

// Verify reads everything that was applied when it began and checks each
// checksum, the index and the chain. The error wraps archive.ErrCorrupt and names
// the first damage that could not be repaired.
func (v *Volume) Verify(ctx context.Context) (rep archive.Report, err error) {
	state := v.State()
	var chain [sha256.Size]byte
	for next := uint64(1); next <= state.Sequence; {
		if err := ctx.Err(); err != nil {
			return rep, fmt.Errorf("volume: verify %s: %w", v.path, err)
		}
		var damaged uint64
		if next, damaged, err = v.verifyFrom(next, state.Sequence, &rep, &chain); err != nil {
			return rep, err
		}
		if damaged != 0 {
			if _, err := v.repair(damaged); err != nil {
				return rep, err
			}
			rep.Repaired++
		}
	}
	if chain != state.Chain {
		return rep, v.corrupt(0, "the chain of the commits is not the one on record")
	}
	return rep, v.verifyIndex(ctx, state.Sequence, rep.Commits)
}

// verifyFrom checks one chunk of entries. It returns the entry after it, and the damaged
// entry at which it stopped, if any.
func (v *Volume) verifyFrom(next, last uint64, rep *archive.Report, chain *[sha256.Size]byte) (_, damaged uint64, err error) {
	err = v.view(func(tx *bbolt.Tx) error {
		entries := entryCursor{c: tx.Bucket(bucketLog).Cursor()}
		index := tx.Bucket(bucketIndex)
		var b []byte
		for size := 0; size < chunkBytes && next <= last; next++ {
			b = entries.read(b[:0], next)
			e, ok := decodeEntry(next, b)
			if !ok {
				damaged = next
				return nil
			}
			size += len(b)
			rep.Entries++
			if e.Type != TypeCommit {
				continue
			}
			c, err := commit.Parse(e.Data)
			if err != nil {
				return v.corrupt(next, err.Error())
			}
			// A commit that was refused has no row of its own.
			r, ok := decodeRow(index.Get(indexKey(c.Stream, c.Last)))
			if !ok || r.sequence != next {
				continue
			}
			if _, err := c.Records(); err != nil || r.hash != sha256.Sum256(e.Data) {
				return errors.Join(v.corrupt(next, "its records do not match the index"), err)
			}
			*chain = nextChain(*chain, r.hash)
			rep.Commits++
			rep.Records += uint64(c.Count)
		}
		return nil
	})
	return next, damaged, err
}

// rowsAtOnce is how many rows of the index are checked in one transaction.
const rowsAtOnce = 10_000

// verifyIndex checks that the index has no row without a commit, up to the entry last.
func (v *Volume) verifyIndex(ctx context.Context, last, commits uint64) error {
	var rows uint64
	for next := []byte{}; next != nil; {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("volume: verify %s: %w", v.path, err)
		}
		err := v.view(func(tx *bbolt.Tx) error {
			c := tx.Bucket(bucketIndex).Cursor()
			k, b := c.Seek(next)
			for n := 0; k != nil && n < rowsAtOnce; n++ {
				name, _, _ := bytes.Cut(k, []byte{0})
				_, r, err := decodeIndex(k[:len(name)+1], k, b)
				if err != nil {
					return err
				}
				if r.sequence <= last {
					rows++
				}
				k, b = c.Next()
			}
			next = bytes.Clone(k)
			return nil
		})
		if err != nil {
			return err
		}
	}
	if rows != commits {
		return v.corrupt(0, fmt.Sprintf("the index has %d rows for %d commits", rows, commits))
	}
	return nil
}
