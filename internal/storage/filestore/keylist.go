package filestore

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// The key list has one row for each key of a stream, which is written when the key first appears. Later
// appends leave the row unchanged, so its ID says only that the key has a record at or above that ID. Once
// that ID has expired, the key index tells whether the key has later records. Readers skip the rows of
// expired keys, and garbage collection deletes those rows.

// keyList accesses one stream's key list within a transaction. Like table, it panics if it finds damage.
type keyList struct {
	rows   table
	prefix []byte
}

func keyListOf(tx *bbolt.Tx, stream evtlog.StreamName) keyList {
	return keyList{rows: tableOf(tx, bucketKeyList), prefix: indexPrefix(stream)}
}

func (l keyList) rowKey(key string) []byte { return append(slices.Clip(l.prefix), key...) }

// add adds the keys that are not listed yet. It overwrites keys.
func (l keyList) add(keys []block.ListedKey) error {
	keys = block.SortListed(keys)
	rows := make([][]byte, len(keys))
	for i, k := range keys {
		rows[i] = l.rowKey(k.Key)
	}
	return l.rows.PutMissing(rows, func(i int) []byte { return withChecksum(rows[i], sequenceKey(block.Word(keys[i].ID))) })
}

// page returns the first limit rows whose keys begin with prefix and are greater than after.
func (l keyList) page(prefix, after string, limit int) (keys []block.ListedKey) {
	c, wanted := l.rows.Cursor(), l.rowKey(prefix)
	for k, b := c.Seek(l.rowKey(max(prefix, after+"\x00"))); bytes.HasPrefix(k, wanted) && len(keys) < limit; k, b = c.Next() {
		word := stripChecksum(k, b)
		if len(word) != 8 {
			l.rows.fail(k)
		}
		id, _ := block.ID(binary.BigEndian.Uint64(word))
		keys = append(keys, block.ListedKey{Key: string(k[len(l.prefix):]), ID: id})
	}
	return keys
}

// unlist removes each key from a stream's list, unless the key has records above its ID and above deleted.
func (store *Store) unlist(tx *bbolt.Tx, stream evtlog.StreamName, keys []block.ListedKey, deleted evtid.ID) error {
	store.listedKeys.reset()
	list, x := keyListOf(tx, stream), store.filteredKeyIndex(tx, stream)
	for _, k := range keys {
		if x.hasAbove(k.Key, evtid.Later(k.ID, deleted)) {
			continue
		}
		if err := list.rows.Delete(list.rowKey(k.Key)); err != nil {
			return err
		}
	}
	return nil
}

// hasAbove reports whether a key has a posting above id, which must not be below the stream's Floor.Deleted.
func (x keyIndex) hasAbove(key string, id evtid.ID) bool {
	for range x.backward(block.HashKey(key), block.Word(id), math.MaxUint64) {
		return true
	}
	return false
}

// isExpired reports whether all records of a listed key are at or below deleted.
func (x keyIndex) isExpired(k block.ListedKey, deleted evtid.ID) bool {
	return !deleted.Less(k.ID) && !x.hasAbove(k.Key, deleted)
}

// listedKeys caches 64-bit hashes of keys that are listed, which saves most appends the search of the list.
// Only write transactions use it.
type listedKeys struct {
	seed   maphash.Seed
	hashes map[uint64]struct{}
	// pending is the transaction that has added hashes and has not committed, or nil.
	pending *bbolt.Tx
}

// maxListedKeys limits listedKeys to about 2 MiB.
const maxListedKeys = 110_000

// reset must be called when a key leaves a list.
func (c *listedKeys) reset() { c.hashes = nil }

// add reports whether a key was missing from the cache, in which case tx must list the key.
func (c *listedKeys) add(tx *bbolt.Tx, stream evtlog.StreamName, key string) (wasMissing bool) {
	wasRolledBack := c.pending != nil && c.pending != tx
	if c.hashes == nil || wasRolledBack || len(c.hashes) == maxListedKeys {
		*c = listedKeys{seed: maphash.MakeSeed(), hashes: map[uint64]struct{}{}}
	}
	if c.pending == nil {
		c.pending = tx
		tx.OnCommit(func() { c.pending = nil })
	}
	before := len(c.hashes)
	c.hashes[maphash.Comparable(c.seed, [2]string{string(stream), key})] = struct{}{}
	return len(c.hashes) > before
}

// noteKeys remembers the keys of blocks for saveKeyLists. Nothing lists the keys of an internal stream.
func (a *applier) noteKeys(stream evtlog.StreamName, keys []block.KeySpan) {
	if stream.IsInternal() {
		return
	}
	for _, k := range keys {
		mayBeNew := a.store.listedKeys.add(a.tx, stream, k.Key)
		if mayBeNew {
			a.newKeys[stream] = append(a.newKeys[stream], block.ListedKey{Key: k.Key, ID: k.Last})
		}
	}
}

func (a *applier) saveKeyLists() error {
	for stream, keys := range a.newKeys {
		if err := keyListOf(a.tx, stream).add(keys); err != nil {
			return err
		}
	}
	clear(a.newKeys)
	return nil
}

// Keys implements [archive.Archive].
func (store *Store) Keys(ctx context.Context, stream evtlog.StreamName, prefix, after string, limit int) (keys []string, err error) {
	if err := tier.CheckLimit(limit); err != nil {
		return nil, err
	}
	recent := store.tail.view(stream, "")
	for next := after; len(keys) < limit; {
		if err := ctx.Err(); err != nil {
			return nil, fmt.Errorf("cannot list the keys of %s: %w", stream, err)
		}
		var live []block.ListedKey
		live, next, err = store.liveKeys(stream, prefix, next, limit)
		if err != nil {
			return nil, err
		}
		for _, k := range live {
			keys = append(keys, k.Key)
		}
		if next == "" {
			break
		}
	}
	isFull := len(keys) >= limit
	for _, b := range recent.blocks {
		ofBlock, _ := b.Keys() // this process has encoded or checked the block
		for _, k := range ofBlock {
			if k.Key > after && (!isFull || k.Key < keys[limit-1]) && strings.HasPrefix(k.Key, prefix) {
				keys = append(keys, k.Key)
			}
		}
	}
	slices.Sort(keys)
	keys = slices.Compact(keys)
	return keys[:min(limit, len(keys))], nil
}

// liveKeys reads one page of the key list, and omits the expired keys. next is the key after which to
// continue, or "" at the end.
func (store *Store) liveKeys(stream evtlog.StreamName, prefix, after string, limit int) (keys []block.ListedKey, next string, err error) {
	err = store.view(func(tx *bbolt.Tx) error {
		f, err := floorOf(tx, stream)
		if err != nil {
			return err
		}
		keys = keyListOf(tx, stream).page(prefix, after, limit)
		if len(keys) == limit {
			next = keys[limit-1].Key
		}
		x := store.filteredKeyIndex(tx, stream)
		keys = slices.DeleteFunc(keys, func(k block.ListedKey) bool { return x.isExpired(k, f.Deleted) })
		return nil
	})
	return keys, next, err
}

// sendKeyList sends the listed keys whose rows have an ID up to through. Only those keys can have all
// their records at or below through.
func (store *Store) sendKeyList(stream evtlog.StreamName, through evtid.ID, send func([]byte) error) error {
	for after := ""; ; {
		keys, next, err := store.liveKeys(stream, "", after, archive.MaxKeys)
		if err != nil {
			return err
		}
		keys = slices.DeleteFunc(keys, func(k block.ListedKey) bool { return through.Less(k.ID) })
		for _, drop := range block.EncodeListDrops(stream, keys) {
			if err := send(drop); err != nil {
				return err
			}
		}
		if next == "" {
			return nil
		}
		after = next
	}
}

// A listScan is the progress of garbage collection in one stream's key list.
type listScan struct {
	// deleted is the stream's Floor.Deleted when the scan began.
	deleted evtid.ID
	// after is the key after which the scan continues, or "" if the scan is complete.
	after string
}

// expiredKeys are keys of one stream that had no records above deleted when they were selected. unlist
// checks them again, because a key may have received a record since.
type expiredKeys struct {
	stream  evtlog.StreamName
	deleted evtid.ID
	keys    []block.ListedKey
}

// chooseExpiredKeys continues the scan of a stream's key list, or begins a scan if more records have expired.
func (p *gcPlan) chooseExpiredKeys(tx *bbolt.Tx, stream evtlog.StreamName, deleted evtid.ID) {
	list, x := keyListOf(tx, stream), p.store.filteredKeyIndex(tx, stream)
	scan, expired := p.listScans[stream], expiredKeys{stream: stream, deleted: deleted}
	for p.budget > 0 && scan != (listScan{deleted: deleted}) {
		if scan.after == "" {
			scan.deleted = deleted
		}
		keys := list.page("", scan.after, gcStepBytes/rowCost)
		scan.after = ""
		for _, k := range keys {
			scan.after = k.Key
			p.budget -= rowCost
			if x.isExpired(k, deleted) {
				expired.keys = append(expired.keys, k)
				p.freedBytes += int64(len(k.Key))
			}
		}
	}
	if p.listScans == nil {
		p.listScans = map[evtlog.StreamName]listScan{}
	}
	p.listScans[stream] = scan
	if len(expired.keys) > 0 {
		p.expired = append(p.expired, expired)
	}
}
