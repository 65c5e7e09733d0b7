package block

import (
	"bytes"
	"encoding/binary"
	"iter"
	"math/bits"
	"runtime"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// Word encodes an ID as an "ID word": 0 for the zero ID, and otherwise the ID's 63-bit payload plus
// one. Words sort in the same order as their IDs.
func Word(id evtid.ID) uint64 {
	if id.IsZero() {
		return 0
	}
	return id.Snowflake() + 1
}

// ID is the inverse of [Word]. ok is false if word is out of range.
func ID(word uint64) (id evtid.ID, ok bool) {
	if word == 0 {
		return evtid.ID{}, true
	}
	id, err := evtid.FromSnowflake(word - 1)
	return id, err == nil
}

// recordSize returns the size of an encoded record.
func recordSize(r *evtlog.Record) int {
	n := recordHeader + uvarintSize(len(r.Fields))
	for i := range r.Fields {
		f := &r.Fields[i]
		n += uvarintSize(len(f.Name)) + len(f.Name) + uvarintSize(len(f.Value)) + len(f.Value)
	}
	return n
}

func uvarintSize(n int) int { return (bits.Len(uint(n)|1) + 6) / 7 }

func appendRecord(dst []byte, r *evtlog.Record) []byte {
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0)
	dst = binary.BigEndian.AppendUint64(dst, Word(r.ID))
	var flags byte
	if r.Unbranded {
		flags = flagUnbranded
	}
	dst = append(dst, flags)
	dst = binary.AppendUvarint(dst, uint64(len(r.Fields)))
	for i := range r.Fields {
		dst = appendString(dst, r.Fields[i].Name)
		dst = appendString(dst, r.Fields[i].Value)
	}
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-4))
	return dst
}

func appendString(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// groupBytes limits a group: adjacent records that are decoded into one shared string. Sharing
// saves allocations, and the limit bounds the memory that one retained record keeps alive.
const groupBytes = 16 << 10

// groupSize returns the size in bytes of the first group of records in b, or 0 if b does not begin
// with a complete record.
func groupSize(b []byte) int {
	size := 0
	for len(b)-size >= recordHeader {
		next := size + 4 + int(binary.BigEndian.Uint32(b[size:]))
		if next > len(b) || size > 0 && next > groupBytes {
			break
		}
		size = next
	}
	return size
}

// decodeGroup decodes the records in s and appends them to dst. Their fields are substrings of s.
func decodeGroup(dst []evtlog.Record, s string) ([]evtlog.Record, error) {
	var fields []evtlog.Field
	for len(s) > 0 {
		size := 4 + int(uint32(s[0])<<24|uint32(s[1])<<16|uint32(s[2])<<8|uint32(s[3]))
		if size < recordHeader+1 {
			return nil, corruptf("a record is too short")
		}
		body := s[4:size]
		s = s[size:]
		id, ok := ID(binary.BigEndian.Uint64([]byte(body[:8])))
		flags := body[8]
		if !ok || id.IsZero() || flags&^flagUnbranded != 0 {
			return nil, corruptf("a record has an invalid ID or unsupported flags")
		}
		n, body, ok := cutUvarint(body[9:])
		if !ok || n > uint64(len(body))/2 {
			return nil, corruptf("record %s is too short for %d fields", id, n)
		}
		if int(n) > len(fields) {
			// Allocate for the rest of the group too, assuming that its records resemble this
			// record.
			fields = make([]evtlog.Field, max(int(n), min(int(n)*(1+len(s)/size), 1024)))
		}
		dst = append(dst, evtlog.Record{})
		r := &dst[len(dst)-1]
		r.ID = id
		r.Source = evtlog.Archived
		r.Unbranded = flags == flagUnbranded
		if n > 0 {
			r.Fields, fields = fields[:n:n], fields[n:]
		}
		for i := range r.Fields {
			var nameOK, valueOK bool
			r.Fields[i].Name, body, nameOK = cutString(body)
			r.Fields[i].Value, body, valueOK = cutString(body)
			if !nameOK || !valueOK {
				return nil, corruptf("field %d of record %s is truncated", i, id)
			}
		}
		if len(body) > 0 {
			return nil, corruptf("unexpected bytes after the last field of record %s", id)
		}
	}
	return dst, nil
}

func cutString(s string) (head, rest string, ok bool) {
	n, s, ok := cutUvarint(s)
	if !ok || n > uint64(len(s)) {
		return "", "", false
	}
	return s[:n], s[n:], true
}

func cutUvarint(s string) (v uint64, rest string, ok bool) {
	for i := 0; i < len(s) && i < 9; i++ {
		v |= uint64(s[i]&0x7f) << (7 * i)
		if s[i] < 0x80 {
			return v, s[i+1:], true
		}
	}
	return 0, "", false
}

// Select returns a block that contains only the records matching the bounds and key of r. The
// result's Count is 0 if no record matches. r.To must not be zero.
func (b Block) Select(r archive.Range) (Block, error) {
	if r.Key == "" && !b.Prev.Less(r.After) && !r.To.Less(b.Last) {
		return b, nil
	}
	buf := getBuffer()
	defer buf.release()
	part := Block{Stream: b.Stream, Prev: evtid.Later(b.Prev, r.After), form: b.form & formKeyed}
	body := buf[:0]
	err := b.scan(func(id evtid.ID, record []byte) bool {
		if r.After.Less(id) && !r.To.Less(id) && (r.Key == "" || string(keyOf(record)) == r.Key) {
			part.Last = id
			part.Count++
			body = append(body, record...)
		}
		return id.Less(r.To)
	})
	return part.withBody(body), err
}

const (
	// selectBatchSize is the number of blocks that SelectEach processes at a time.
	selectBatchSize = 8
	// minParallelBytes is the smallest stored size of a batch that justifies starting goroutines.
	minParallelBytes = 32 << 10
)

// SelectEach yields the result of [Block.Select] for each block, in order. Filtering by key has to
// decompress every block, so that case uses several cores.
func SelectEach(blocks []Block, r archive.Range) iter.Seq2[Block, error] {
	return func(yield func(Block, error) bool) {
		for batch := range slices.Chunk(blocks, selectBatchSize) {
			selectEach := selectSequentially
			if r.Key != "" && Size(batch) >= minParallelBytes {
				selectEach = selectInParallel
			}
			if !selectEach(batch, r, yield) {
				return
			}
		}
	}
}

// selectSequentially yields the matching part of each block. It returns false if yield returned
// false.
func selectSequentially(blocks []Block, r archive.Range, yield func(Block, error) bool) bool {
	for _, b := range blocks {
		if !yield(b.Select(r)) {
			return false
		}
	}
	return true
}

// selectInParallel is like selectSequentially, but filters all blocks concurrently before yielding.
func selectInParallel(blocks []Block, r archive.Range, yield func(Block, error) bool) bool {
	parts := make([]Block, len(blocks))
	errs := make([]error, len(blocks))
	inParallel(len(blocks), runtime.GOMAXPROCS(0), func(i int) { parts[i], errs[i] = blocks[i].Select(r) })
	for i := range parts {
		if !yield(parts[i], errs[i]) {
			return false
		}
	}
	return true
}

// Size returns the total size of the encoded blocks.
func Size(blocks []Block) (n int) {
	for _, b := range blocks {
		n += len(b.Data)
	}
	return n
}

// Keys returns, for each key in the block, the span from the key's first record to its last. Keys
// has to decompress the block unless the block came from [Encode].
func (b Block) Keys() ([]KeySpan, error) {
	if b.form&formKeyed == 0 || b.keys != nil {
		return b.keys, nil
	}
	keys := newKeyList(b.Count)
	err := b.scan(func(id evtid.ID, record []byte) bool {
		keys.add(id, record)
		return true
	})
	return keys.spans, err
}

// keyList builds the result of [Block.Keys] from records in ascending order.
type keyList struct {
	spans []KeySpan
	// index maps a key to its position in spans.
	index map[string]int
}

// newKeyList returns an empty list for the given number of records.
func newKeyList(records int) keyList {
	const maxExpectedKeys = 128 // the records of a large block often share their keys
	n := min(records, maxExpectedKeys)
	return keyList{spans: make([]KeySpan, 0, n), index: make(map[string]int, n)}
}

// add extends the span of each key of the encoded record, as defined by wire.ErasableKeys.
func (l *keyList) add(id evtid.ID, record []byte) {
	for rest := encodedFields(record); len(rest) > 0; {
		var key []byte
		key, rest = cutKey(rest)
		if len(key) > 0 {
			l.extend(key, id)
		}
	}
}

func (l *keyList) extend(key []byte, id evtid.ID) {
	if i, seen := l.index[string(key)]; seen {
		l.spans[i].Last = id
		return
	}
	k := KeySpan{Key: string(key), Hash: HashKey(key), Span: archive.Span{First: id, Last: id}}
	l.index[k.Key] = len(l.spans)
	l.spans = append(l.spans, k)
}

// scan calls visit for each encoded record until visit returns false. visit must not retain the
// bytes.
func (b Block) scan(visit func(id evtid.ID, record []byte) bool) error {
	buf := getBuffer()
	defer buf.release()
	b, err := b.decompress(buf)
	if err != nil {
		return err
	}
	for rest := b.Data[b.headerSize():]; len(rest) >= recordHeader; {
		size := 4 + int(binary.BigEndian.Uint32(rest))
		id, ok := ID(binary.BigEndian.Uint64(rest[4:]))
		if !ok || size < recordHeader || size > len(rest) {
			return corruptf("a record has an invalid ID or size")
		}
		if !visit(id, rest[:size]) {
			break
		}
		rest = rest[size:]
	}
	return nil
}

// keyOf is [evtlog.Record.Key] for an encoded record.
func keyOf(record []byte) []byte {
	key, _ := cutKey(encodedFields(record))
	return key
}

// encodedFields returns the names and values of an encoded record.
func encodedFields(record []byte) []byte {
	_, n := binary.Uvarint(record[recordHeader:])
	return record[recordHeader+max(n, 0):]
}

// cutKey returns the value of the first key field, or nil if that is not a valid key, and the later fields.
func cutKey(fields []byte) (key, rest []byte) {
	for rest = fields; len(rest) > 0; {
		var name, value []byte
		name, rest = cutBytes(rest)
		value, rest = cutBytes(rest)
		if string(name) != evtlog.KeyField {
			continue
		}
		if len(value) > evtlog.MaxKeyBytes || bytes.IndexByte(value, 0) >= 0 {
			break
		}
		return value, rest
	}
	return nil, rest
}

// cutBytes splits a uvarint-prefixed byte string off the front of b. It returns nil, nil if b is
// truncated.
func cutBytes(b []byte) (head, rest []byte) {
	size, n := binary.Uvarint(b)
	if n <= 0 || size > uint64(len(b)-n) {
		return nil, nil
	}
	return b[n:][:size], b[n:][size:]
}
