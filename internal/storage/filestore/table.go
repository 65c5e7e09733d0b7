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

// A table wraps a bucket for one transaction, and maintains and verifies the links of its rows.
type table struct {
	name []byte
	rows *bbolt.Bucket
}

func tableOf(tx *bbolt.Tx, name []byte) table {
	t := table{name: name, rows: tx.Bucket(name)}
	if t.rows == nil {
		t.fail(headKey)
	}
	return t
}

func createTable(tx *bbolt.Tx, name []byte) error {
	bucket, err := tx.CreateBucket(name)
	if err != nil {
		return err
	}
	// bbolt stores a small bucket inside the root page. The padding makes this bucket too large for that,
	// which leaves the root page to the state, which every append changes. If the root page overflowed,
	// bbolt would split it, and every transaction would write two more pages.
	var padding []byte
	if !bytes.Equal(name, bucketState) {
		padding = make([]byte, tx.DB().Info().PageSize/4)
	}
	return bucket.Put(headKey, table{name: name}.withLink(headKey, padding, nil))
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

// withLink returns a copy of value, followed by the row's link.
func (t table) withLink(key, value, next []byte) []byte {
	stored := append(make([]byte, 0, len(value)+crcSize), value...)
	return binary.BigEndian.AppendUint32(stored, t.link(key, value, next))
}

// A storedRow is a row as bbolt stores it, including its link. A nil key means that there is no row.
type storedRow struct{ key, stored []byte }

func rowOf(key, stored []byte) storedRow { return storedRow{key: key, stored: stored} }

// finds reports whether a bbolt lookup finds the row. Check this before changing the row. A damaged key
// elsewhere can mislead the lookup, and bbolt would then leave the old row behind with a valid link.
func (t table) finds(row storedRow) bool { return bytes.Equal(t.rows.Get(row.key), row.stored) }

// replace changes the value and the link of an existing row.
func (t table) replace(row storedRow, value, next []byte) error {
	if !t.finds(row) {
		t.fail(row.key)
	}
	return t.rows.Put(row.key, t.withLink(row.key, value, next))
}

// fillPages makes bbolt fill pages almost completely, which saves space when rows are added in key
// order.
func (t table) fillPages() { t.rows.FillPercent = 0.95 }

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
	_, belowValue := c.Below(key)
	if bytes.Equal(c.next.key, key) {
		c.Next()
		return t.replace(c.row, value, c.next.key)
	}
	if err := t.replace(c.row, belowValue, key); err != nil {
		return err
	}
	return t.rows.Put(key, t.withLink(key, value, c.next.key))
}

// PutMissing adds a row for each of the ascending keys that has none. Unlike a series of calls of Put, it
// writes adjacent new rows only once.
func (t table) PutMissing(keys [][]byte, value func(i int) []byte) error {
	c := t.Cursor()
	for i := 0; i < len(keys); {
		_, belowValue := c.Below(keys[i])
		above := c.next.key
		if bytes.Equal(above, keys[i]) {
			i++
			continue
		}
		if err := t.replace(c.row, belowValue, keys[i]); err != nil {
			return err
		}
		isInGap := func(i int) bool { return i < len(keys) && (above == nil || bytes.Compare(keys[i], above) < 0) }
		for ; isInGap(i); i++ {
			next := above
			if isInGap(i + 1) {
				next = keys[i+1]
			}
			if err := t.rows.Put(keys[i], t.withLink(keys[i], value(i), next)); err != nil {
				return err
			}
		}
	}
	return nil
}

// Delete deletes a row, if it exists.
func (t table) Delete(key []byte) error {
	c := t.Cursor()
	_, belowValue := c.Below(key)
	if !bytes.Equal(c.next.key, key) {
		return nil
	}
	below := c.row
	c.Next()
	if !t.finds(c.row) {
		t.fail(key)
	}
	if err := t.replace(below, belowValue, c.next.key); err != nil {
		return err
	}
	return t.rows.Delete(key)
}

// A cursor iterates over a table and verifies each row's link. Its methods return a key and a value
// that are valid until the transaction ends, or nil after the last row. After modifying the table,
// reposition the cursor with Seek or Below.
type cursor struct {
	t table
	// row is the current row, and next is the following row, which ahead has already returned.
	row, next storedRow
	ahead     *bbolt.Cursor
}

// Cursor returns a cursor without a position.
func (t table) Cursor() *cursor { return &cursor{t: t, ahead: t.rows.Cursor()} }

// First moves to the first row after the head.
func (c *cursor) First() (key, value []byte) {
	head := rowOf(c.ahead.First())
	if !bytes.Equal(head.key, headKey) {
		c.t.fail(headKey)
	}
	c.enter(head)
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
	if c.next.key == nil {
		return nil, nil
	}
	return c.enter(c.next)
}

// Below moves to the last row whose key is less than limit, which may be the sentinel row.
func (c *cursor) Below(limit []byte) (key, value []byte) {
	key, value = c.enter(rowBelow(c.ahead, limit))
	tooHigh := bytes.Compare(key, limit) >= 0
	tooLow := c.next.key != nil && bytes.Compare(c.next.key, limit) < 0
	if tooHigh || tooLow {
		c.t.fail(limit)
	}
	return key, value
}

// maxEmptyPages is an upper bound on the number of pages that one transaction can empty.
const maxEmptyPages = 1 << 16

// rowBelow moves c to the last row whose key is less than limit.
func rowBelow(c *bbolt.Cursor, limit []byte) (row storedRow) {
	if above, _ := c.Seek(limit); above == nil {
		row = rowOf(c.Last())
	}
	// bbolt's Prev returns nil at each page that this transaction has emptied.
	for i := 0; row.key == nil && i < maxEmptyPages; i++ {
		row = rowOf(c.Prev())
	}
	return row
}

// enter makes the row that c.ahead returned last the current row, and checks its link.
func (c *cursor) enter(row storedRow) (key, value []byte) {
	c.row = row
	c.next = rowOf(c.ahead.Next())
	key, stored := row.key, row.stored
	size := len(stored) - crcSize
	if size < 0 || max(size, len(key), len(c.next.key)) > maxEntryBytes {
		c.t.fail(key)
	}
	value = stored[:size:size]
	if c.t.link(key, value, c.next.key) != binary.BigEndian.Uint32(stored[size:]) {
		c.t.fail(key)
	}
	return key, value
}
