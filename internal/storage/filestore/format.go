package filestore

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// The buckets of a file. Each is a table, which adds a link to the values. All numbers are big-endian.
var (
	bucketLog    = []byte("log")    // sequence, part u16 → up to partBytes of an entry
	bucketIndex  = []byte("index")  // stream, 0, last id of a commit → row
	bucketChains = []byte("chains") // sequence divisible by ChainInterval → chain up to it
	bucketFloors = []byte("floors") // stream → floor, checksum
	bucketKeys   = []byte("places") // stream, 0, end of a run, hash and id of the last place → places, checksum
	bucketSpent  = []byte("spent")  // sequence of an applied entry without a row in the index → nothing
	bucketState  = []byte("state")  // the keys below

	// buckets has them in the order of a snapshot.
	buckets = [][]byte{bucketState, bucketFloors, bucketKeys, bucketLog, bucketSpent, bucketChains, bucketIndex}

	keyCut     = []byte("cut") // the highest sequence that was swept
	keyFormat  = []byte("format")
	keyApplied = []byte("applied") // sequence, term, chain
	keyMembers = []byte("members") // sequence, raft's configuration, checksum
	keyCluster = []byte("cluster") // id, checksum
	keyMember  = []byte("member")  // id, checksum
	keyLabel   = []byte("label")   // text, checksum

	format = []byte("EVTVOL\x00\x06")
)

const (
	// ChainInterval is the distance of the entries whose chain is kept.
	ChainInterval = 1024
	// partBytes is the size of an entry's parts: two of them fill a page of bbolt
	// with little waste.
	partBytes = 16_000
	// entryHeader is term, type and time.
	entryHeader = 8 + 1 + 8
	crcSize     = 4
	rowSize     = 8 + sha256.Size + 8 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Types of entries. They are raft's numbers; a local archive has commits only.
const (
	TypeCommand uint8 = 0
	TypeMembers uint8 = 5
)

// Entry is one entry of the log.
type Entry struct {
	Sequence, Term uint64
	Type           uint8
	Time           time.Time
	// Data is a commit or a drop if Type is TypeCommand.
	Data []byte

	// parsed is the commit of Data, if this process has made it. Its keys need no decompression.
	parsed *block.Block
}

// parseCommit returns the commit of an entry that has one.
func (e Entry) parseCommit() (block.Block, error) {
	if e.parsed != nil {
		return *e.parsed, nil
	}
	return block.Parse(e.Data)
}

func (e Entry) isCommit() bool { return e.Type == TypeCommand && !block.IsDrop(e.Data) }

// encode returns the stored bytes of the entry, which end in their CRC32C.
func (e Entry) encode() []byte {
	b := make([]byte, 0, entryHeader+len(e.Data)+crcSize)
	b = binary.BigEndian.AppendUint64(b, e.Term)
	b = append(b, e.Type)
	b = binary.BigEndian.AppendUint64(b, uint64(e.Time.UnixNano()))
	b = append(b, e.Data...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeEntry is the inverse of encode. The entry shares the memory of b. ok is
// false if the checksum does not match.
func decodeEntry(sequence uint64, b []byte) (e Entry, ok bool) {
	n := len(b) - crcSize
	if n < entryHeader || crc32.Checksum(b[:n], castagnoli) != binary.BigEndian.Uint32(b[n:]) {
		return Entry{}, false
	}
	return Entry{
		Sequence: sequence, Term: binary.BigEndian.Uint64(b), Type: b[8],
		Time: entryTime(b), Data: b[entryHeader:n],
	}, true
}

func entryTime(b []byte) time.Time { return time.Unix(0, int64(binary.BigEndian.Uint64(b[9:]))) }

func sequenceKey(sequence uint64) []byte { return binary.BigEndian.AppendUint64(nil, sequence) }

func partKey(sequence uint64, part int) []byte {
	return binary.BigEndian.AppendUint16(sequenceKey(sequence), uint16(part))
}

// indexPrefix returns the prefix of the index keys of a stream. It ends with a zero byte,
// which names never contain.
func indexPrefix(stream evtlog.StreamName) []byte { return append([]byte(stream), 0) }

func indexKey(stream evtlog.StreamName, id evtid.ID) []byte {
	return binary.BigEndian.AppendUint64(indexPrefix(stream), block.Word(id))
}

// row is one row of the index: the commit that ends in the key's id.
type row struct {
	sequence uint64
	hash     [sha256.Size]byte
	// records counts the records of the stream up to and including the commit.
	records uint64
	// count is the number of records in the commit.
	count uint32
}

func (r row) encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, rowSize), r.sequence)
	b = append(b, r.hash[:]...)
	b = binary.BigEndian.AppendUint64(b, r.records)
	return binary.BigEndian.AppendUint32(b, r.count)
}

func decodeRow(b []byte) (r row, ok bool) {
	if len(b) != rowSize {
		return row{}, false
	}
	r.sequence = binary.BigEndian.Uint64(b)
	copy(r.hash[:], b[8:])
	r.records = binary.BigEndian.Uint64(b[8+sha256.Size:])
	r.count = binary.BigEndian.Uint32(b[16+sha256.Size:])
	return r, true
}

// errIndex is returned for a row of the index that no commit has.
var errIndex = fmt.Errorf("%w: a row of the index is damaged", archive.ErrCorrupt)

// decodeIndex decodes a key and a row of a stream whose prefix is given.
func decodeIndex(prefix, k, b []byte) (id evtid.ID, r row, err error) {
	r, ok := decodeRow(b)
	if !ok || len(k) != len(prefix)+8 {
		return id, r, errIndex
	}
	id, ok = block.ID(binary.BigEndian.Uint64(k[len(prefix):]))
	if !ok {
		return id, r, errIndex
	}
	return id, r, nil
}

// State is the state after the last applied entry.
type State struct {
	// Sequence and Term are those of the last entry that was applied.
	Sequence, Term uint64
	// Chain is the hash over all accepted commits: SHA-256 of the chain before and
	// the SHA-256 of the commit. Two archives with equal chains are equal.
	Chain [sha256.Size]byte
}

func (s State) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, s.Sequence)
	b = binary.BigEndian.AppendUint64(b, s.Term)
	return append(b, s.Chain[:]...)
}

func decodeState(b []byte) (s State) {
	if len(b) == 16+sha256.Size {
		s.Sequence, s.Term = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
		copy(s.Chain[:], b[16:])
	}
	return s
}

func nextChain(chain, hash [sha256.Size]byte) [sha256.Size]byte {
	return sha256.Sum256(append(chain[:], hash[:]...))
}

// withChecksum appends the CRC32C of a row's key and value to the value.
func withChecksum(key, value []byte) []byte {
	return binary.BigEndian.AppendUint32(value, crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value))
}

// checked is the inverse of withChecksum. It returns nil if the checksum does not match.
func checked(key, b []byte) []byte {
	n := len(b) - crcSize
	if n < 0 || crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, b[:n]) != binary.BigEndian.Uint32(b[n:]) {
		return nil
	}
	return b[:n]
}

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
