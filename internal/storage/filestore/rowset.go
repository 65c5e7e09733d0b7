package filestore

import (
	"bytes"

	"go.etcd.io/bbolt"
)

// bbolt copies every page on the path from the root to a changed row, and the duration of a sync
// grows with the number of pages. An append changes three large tables, so even a single record
// would cost about ten pages. Each of those tables therefore collects its new rows in a second,
// small bucket, the staging bucket, and moves them to the main bucket several at a time.
//
// Both buckets are equally durable. A row is always in exactly one of them, so damage that hides a
// row cannot expose an older version of that row.

// stagingName returns the name of a table's staging bucket, or nil if the table needs none.
func stagingName(table []byte) []byte {
	switch string(table) {
	case string(bucketLog):
		return bucketStagedLog
	case string(bucketIndex):
		return bucketStagedIndex
	case string(bucketKeys):
		return bucketStagedKeys
	}
	return nil
}

// A rowSet presents the buckets of a table as one sorted set of rows. It does not verify the rows.
type rowSet struct {
	main *bbolt.Bucket
	// staging is nil if the table has no staging bucket.
	staging *bbolt.Bucket
}

func rowSetOf(tx *bbolt.Tx, name []byte) rowSet {
	s := rowSet{main: tx.Bucket(name)}
	if staging := stagingName(name); staging != nil {
		s.staging = tx.Bucket(staging)
	}
	return s
}

// A storedRow is a row as bbolt stores it, including its link: a checksum that also covers the next
// row's key, so that a missing row is detected. A nil key means that there is no row.
type storedRow struct {
	key, stored []byte
	// bucket is the bucket that contains the row.
	bucket *bbolt.Bucket
}

// isFound reports whether a bbolt lookup finds the row. Check this before changing the row. A
// damaged key elsewhere can mislead the lookup, and bbolt would then leave the old row behind with
// a valid link.
func (r storedRow) isFound() bool { return bytes.Equal(r.bucket.Get(r.key), r.stored) }

// rowBytes returns the space that a row occupies in a page.
func rowBytes(key, stored []byte) int { return elementSize + len(key) + len(stored) }

// minStagedRows is the number of rows that must fit into a staging bucket for the bucket to save
// any writes.
const minStagedRows = 3

// maxInlineBytes returns the size up to which bbolt stores a bucket inside the root page, which
// every transaction writes anyway.
func maxInlineBytes(pageSize int) int { return pageSize / 4 }

// stagingLimit returns how large a staging bucket may become by adding a row of the given size, or
// 0 if the row is too large to be staged.
func stagingLimit(size, pageSize int) int {
	inline := maxInlineBytes(pageSize)
	switch needed := pageHeader + minStagedRows*size; {
	case needed <= inline:
		return inline
	case needed < pageSize:
		return pageSize - 1
	}
	return 0
}

// insert adds a row that does not exist yet. below is the key of the preceding row.
func (s rowSet) insert(key, stored, below []byte) error {
	if s.staging == nil {
		return s.main.Put(key, stored)
	}
	size := rowBytes(key, stored)
	limit := stagingLimit(size, s.main.Tx().DB().Info().PageSize)
	if limit == 0 {
		// Move the staged rows first, because the main bucket fills its pages only if it receives the rows in
		// order.
		if err := s.moveStaged(nil); err != nil {
			return err
		}
		return s.main.Put(key, stored)
	}
	if s.stagedBytes()+size > limit {
		// Keep the preceding row staged, where it is cheap to rewrite. The key index often replaces its
		// newest row, which changes the link of the preceding row.
		if err := s.moveStaged(below); err != nil {
			return err
		}
	}
	return s.staging.Put(key, stored)
}

// stagedBytes returns the size of the staging bucket.
func (s rowSet) stagedBytes() int {
	size := pageHeader
	c := s.staging.Cursor()
	for key, stored := c.First(); key != nil; key, stored = c.Next() {
		size += rowBytes(key, stored)
	}
	return size
}

// moveStaged moves all staged rows to the main bucket, except for the row whose key is keep.
func (s rowSet) moveStaged(keep []byte) error {
	var rows []storedRow
	for c := firstRowOf(s.staging.Cursor()); c.row.key != nil; {
		rows = append(rows, c.take())
	}
	for _, r := range rows {
		if bytes.Equal(r.key, keep) {
			continue
		}
		if !r.isFound() {
			return damageError("the newest rows of a table are out of order")
		}
		if err := s.main.Put(r.key, r.stored); err != nil {
			return err
		}
		if err := s.staging.Delete(r.key); err != nil {
			return err
		}
	}
	return nil
}

// A bucketCursor is a bbolt cursor together with the row at its position.
type bucketCursor struct {
	cursor *bbolt.Cursor
	row    storedRow
}

// firstRowOf moves c to the first row of its bucket. A nil cursor has no rows.
func firstRowOf(c *bbolt.Cursor) bucketCursor {
	if c == nil {
		return bucketCursor{}
	}
	key, stored := c.First()
	return bucketCursor{cursor: c, row: storedRow{key: key, stored: stored, bucket: c.Bucket()}}
}

// maxEmptyPages is an upper bound on the number of pages that one transaction can empty.
const maxEmptyPages = 1 << 16

// rowBelow moves c to the last row whose key is less than limit.
func rowBelow(c *bbolt.Cursor, limit []byte) bucketCursor {
	row := storedRow{bucket: c.Bucket()}
	if above, _ := c.Seek(limit); above == nil {
		row.key, row.stored = c.Last()
	}
	// bbolt's Prev returns nil at each page that this transaction has emptied.
	for i := 0; row.key == nil && i < maxEmptyPages; i++ {
		row.key, row.stored = c.Prev()
	}
	return bucketCursor{cursor: c, row: row}
}

// take returns the current row, and moves to the next row.
func (c *bucketCursor) take() storedRow {
	row := c.row
	c.row.key, c.row.stored = c.cursor.Next()
	return row
}

// isBelow reports whether the cursor is at a row whose key is less than limit. A nil limit is above
// all keys.
func (c *bucketCursor) isBelow(limit []byte) bool {
	return c.row.key != nil && (limit == nil || bytes.Compare(c.row.key, limit) < 0)
}

// A mergeCursor iterates over both buckets of a rowSet in key order.
type mergeCursor struct {
	// main and staging are positioned after the row that was returned last.
	main, staging bucketCursor
}

func (s rowSet) cursor() (c mergeCursor) {
	c.main.cursor = s.main.Cursor()
	if s.staging != nil {
		c.staging.cursor = s.staging.Cursor()
	}
	return c
}

// first returns the first row.
func (c *mergeCursor) first() storedRow {
	c.main = firstRowOf(c.main.cursor)
	c.staging = firstRowOf(c.staging.cursor)
	return c.next()
}

// below returns the last row whose key is less than limit.
func (c *mergeCursor) below(limit []byte) storedRow {
	c.main = rowBelow(c.main.cursor, limit)
	c.staging = firstRowOf(c.staging.cursor)
	row := c.main.take()
	var staged storedRow
	for c.staging.isBelow(limit) {
		staged = c.staging.take()
	}
	if bytes.Compare(staged.key, row.key) > 0 {
		return staged
	}
	return row
}

// next returns the row after the row that was returned last.
func (c *mergeCursor) next() storedRow {
	if c.staging.isBelow(c.main.row.key) {
		return c.staging.take()
	}
	return c.main.take()
}
