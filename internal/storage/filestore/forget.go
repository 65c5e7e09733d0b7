package filestore

import (
	"bytes"
	"context"
	"math"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// Forget implements [archive.Archive]. It can also return the errors listed for [Store.Append].
func (store *Store) Forget(ctx context.Context, stream evtlog.StreamName, through map[string]evtid.ID) error {
	drops, err := block.PlanForget(ctx, store, stream, through)
	if err != nil {
		return err
	}
	return store.dropAll(ctx, stream, archive.Floor{}, drops)
}

// forget removes the listed keys and the spans of a drop. Like addKeys, it omits deleted IDs.
func (a *applier) forget(d block.Drop, deleted evtid.ID) error {
	if err := a.saveKeyLists(); err != nil {
		return err
	}
	if err := a.store.unlist(a.tx, d.Stream, d.Listed, deleted); err != nil {
		return err
	}
	x := keyIndexOf(a.tx, d.Stream)
	for _, p := range postingsWithin(postingsOf(d.Keys), block.Word(deleted), math.MaxUint64) {
		for run := x.runFrom(p.first); run.end != 0; run = x.runFrom(run.end + 1) {
			if err := x.forget(run, p); err != nil {
				return err
			}
			if run.end >= p.last {
				break
			}
		}
	}
	return nil
}

// forget removes a posting from a run. It changes only the rows that contain the posting, because a run
// can be large. Those rows keep their keys, which remain upper bounds, and the run keeps its stated size.
func (x keyIndex) forget(run sortedRun, p posting) error {
	last := x.key(run.end, p.hash, p.last)
	for at := x.key(run.end, p.hash, p.first); bytes.Compare(at, last) <= 0; {
		k, b := x.cursor.Seek(at)
		if err := x.rewriteRow(run, k, withoutThrough(x.decode(nil, run.end, k, b, 0, lastRowHash), p.hash, p.last)); err != nil {
			return err
		}
		at = append(slices.Clip(k), 0)
	}
	return nil
}

// rewriteRow deletes a row that has become empty, unless the row ends its run.
func (x keyIndex) rewriteRow(run sortedRun, k []byte, postings []posting) error {
	if len(postings) == 0 && highestHash(k) != lastRowHash {
		return x.rows.Delete(k)
	}
	return x.rows.Put(k, run.appendRow(nil, k, postings))
}

// withoutThrough removes the IDs up to last from the postings of a hash. It overwrites postings.
func withoutThrough(postings []posting, hash block.KeyHash, last uint64) []posting {
	for i, p := range postings {
		if p.hash == hash {
			postings[i].first = max(p.first, last+1)
		}
	}
	return slices.DeleteFunc(postings, func(p posting) bool { return p.first > p.last })
}
