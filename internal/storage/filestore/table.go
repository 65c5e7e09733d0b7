package filestore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"go.etcd.io/bbolt"
)

// bbolt does not checksum its rows, so one flipped bit in a key or a count can make a row appear
// not to exist. The table type detects this. It appends a link to each value: a checksum of the row
// and of the next row's key. A key counts as absent only if the link of the preceding row proves
// that no row lies in between.
//
// Like bbolt itself, table and cursor panic when they find damage, so no caller can mistake damage
// for a missing row. Store.view and Store.update convert the panic into an error.

// headKey is the key of the sentinel row that starts every table, so that every real row has a
// predecessor.
var headKey = []byte{0}

// A table wraps a bbolt bucket for one transaction, and maintains and verifies the links of its
// rows.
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
	panic(damageError(fmt.Sprintf("table %q is damaged near key %q", t.name, near[:min(len(near), 64)])))
}

// link computes the checksum that ties a row to next, the key of the following row. next is nil for
// the last row.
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

// fillPages makes bbolt fill pages almost completely, which saves space when rows are added in key
// order.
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

// A cursor iterates over a table and verifies each row's link. Its methods return a key and a value
// that are valid until the transaction ends, or nil after the last row. After modifying the table,
// reposition the cursor with Seek or Below.
type cursor struct {
	t table
	// key and stored hold the current row. stored includes the link.
	key, stored []byte
	// ahead is positioned on the following row, whose content is in nextKey and nextStored.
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

// maxEmptyPages is an upper bound on the number of pages that one transaction can empty.
const maxEmptyPages = 1 << 16

// Below moves to the last row whose key is less than limit, which may be the sentinel row.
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
	tooHigh := bytes.Compare(key, limit) >= 0
	tooLow := c.nextKey != nil && bytes.Compare(c.nextKey, limit) < 0
	if tooHigh || tooLow {
		c.t.fail(limit)
	}
	return key, value
}

// checkSearch verifies that a bbolt lookup finds the current row. Call it before changing the row.
// A damaged key elsewhere can mislead the lookup, and bbolt would then insert a duplicate and leave
// the old row behind with a valid link.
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
