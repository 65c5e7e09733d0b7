package logfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"go.etcd.io/bbolt"
)

// bbolt has no checksums, so one flipped bit in a key or a count makes it report that a row does
// not exist. A table proves absence instead. Each row ends in a link: a checksum of the row and of
// the key of the next row. A key is absent only if the link of a lower row leads past it.
//
// All rows are read and written through a table. Like bbolt, its methods panic at damage, and guard
// turns the panic into an error. So no caller can mistake damage for a missing row.

// headKey is the key of the row with which each table begins. It is below all other keys.
var headKey = []byte{0}

// table is a bucket within one transaction.
type table struct {
	name   []byte
	bucket *bbolt.Bucket
}

func tableOf(tx *bbolt.Tx, name []byte) table {
	t := table{name: name, bucket: tx.Bucket(name)}
	if t.bucket == nil {
		t.fail(headKey)
	}
	return t
}

func createTable(tx *bbolt.Tx, name []byte) error {
	bucket, err := tx.CreateBucket(name)
	if err != nil {
		return err
	}
	return table{name: name, bucket: bucket}.store(headKey, nil, nil)
}

func (t table) fail(near []byte) {
	panic(damageError(fmt.Sprintf("the rows of %q are damaged near the key %q", t.name, near[:min(len(near), 64)])))
}

// link returns the checksum of a row. next is nil for the last row.
func (t table) link(key, value, next []byte) uint32 {
	if bytes.Equal(t.name, bucketLog) {
		value = nil // an entry has its own checksum, and another node can replace it
	}
	var sum uint32
	for _, part := range [...][]byte{t.name, key, value, next} {
		sum = crc32.Update(sum, castagnoli, part)
	}
	return sum
}

func (t table) store(key, value, next []byte) error {
	stored := append(make([]byte, 0, len(value)+crcSize), value...)
	return t.bucket.Put(key, binary.BigEndian.AppendUint32(stored, t.link(key, value, next)))
}

// fillPages makes bbolt fill the pages, which suits rows that are added in order.
func (t table) fillPages() { t.bucket.FillPercent = 0.95 }

// Get returns the value of a key, or nil if the table has no such row.
func (t table) Get(key []byte) []byte {
	k, value := t.Cursor().Seek(key)
	if !bytes.Equal(k, key) {
		return nil
	}
	return value
}

// Put adds or replaces a row.
func (t table) Put(key, value []byte) error {
	c := t.Cursor()
	below, belowValue := c.Below(key)
	if bytes.Equal(c.nextKey, key) {
		c.Next()
		c.checkSearch()
		return t.store(key, value, c.nextKey)
	}
	c.checkSearch()
	if err := t.store(below, belowValue, key); err != nil {
		return err
	}
	return t.store(key, value, c.nextKey)
}

// Delete deletes a row, if it exists.
func (t table) Delete(key []byte) error {
	c := t.Cursor()
	below, belowValue := c.Below(key)
	if !bytes.Equal(c.nextKey, key) {
		return nil
	}
	c.checkSearch()
	c.Next()
	c.checkSearch()
	if err := t.store(below, belowValue, c.nextKey); err != nil {
		return err
	}
	return t.bucket.Delete(key)
}

// cursor moves over the rows of a table. Its methods return a key and a value, which are valid during
// the transaction, or nil after the last row. After a change of the table, only Seek and Below work.
type cursor struct {
	t table
	// key and stored are the current row, with its link.
	key, stored []byte
	// ahead is at the next row, which is nextKey and nextStored.
	ahead               *bbolt.Cursor
	nextKey, nextStored []byte
}

// Cursor returns a cursor without a position.
func (t table) Cursor() *cursor { return &cursor{t: t, ahead: t.bucket.Cursor()} }

// First moves to the first row after the head.
func (c *cursor) First() (key, value []byte) {
	key, stored := c.ahead.First()
	if !bytes.Equal(key, headKey) {
		c.t.fail(headKey)
	}
	c.enter(key, stored)
	return c.Next()
}

// Seek moves to the first row at or above a key.
func (c *cursor) Seek(at []byte) (key, value []byte) {
	if bytes.Compare(at, headKey) <= 0 {
		return c.First()
	}
	c.Below(at)
	return c.Next()
}

// Next moves to the next row.
func (c *cursor) Next() (key, value []byte) {
	if c.nextKey == nil {
		return nil, nil
	}
	return c.enter(c.nextKey, c.nextStored)
}

// maxEmptyPages is more than the pages that one transaction can empty.
const maxEmptyPages = 1 << 16

// Below moves to the last row below a key. That may be the head.
func (c *cursor) Below(limit []byte) (key, value []byte) {
	var stored []byte
	if above, _ := c.ahead.Seek(limit); above == nil {
		key, stored = c.ahead.Last()
	}
	// bbolt's Prev returns nil at each page that this transaction has emptied.
	for i := 0; key == nil && i < maxEmptyPages; i++ {
		key, stored = c.ahead.Prev()
	}
	key, value = c.enter(key, stored)
	if bytes.Compare(key, limit) >= 0 || c.nextKey != nil && bytes.Compare(c.nextKey, limit) < 0 {
		c.t.fail(limit)
	}
	return key, value
}

// checkSearch checks that bbolt's search finds the current row, before that is changed. A damaged key
// elsewhere can mislead it. bbolt would then add a second row, and leave the old one with a good link.
func (c *cursor) checkSearch() {
	if !bytes.Equal(c.t.bucket.Get(c.key), c.stored) {
		c.t.fail(c.key)
	}
}

// enter makes the row at c.ahead the current one, and checks its link.
func (c *cursor) enter(key, stored []byte) (_, value []byte) {
	c.key, c.stored = key, stored
	c.nextKey, c.nextStored = c.ahead.Next()
	size := len(stored) - crcSize
	if size < 0 || max(size, len(key), len(c.nextKey)) > maxEntryBytes {
		c.t.fail(key)
	}
	value = stored[:size:size]
	if c.t.link(key, value, c.nextKey) != binary.BigEndian.Uint32(stored[size:]) {
		c.t.fail(key)
	}
	return key, value
}
