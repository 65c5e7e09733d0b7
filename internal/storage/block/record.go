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

// Word returns the 8 bytes that stand for an id, as a number: 0 for the zero ID.
// It keeps the order of ids.
func Word(id evtid.ID) uint64 {
	if id.IsZero() {
		return 0
	}
	return id.Snowflake() + 1
}

// ID is the inverse of Word. ok is false if no id has the number.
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

// groupBytes bounds the memory that neighbouring records share.
const groupBytes = 16 << 10

// groupSize returns the size of the first records of b that are decoded
// together; 0 if b does not begin with a whole record.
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

// decodeGroup appends the records of s, which share its memory.
func decodeGroup(dst []evtlog.Record, s string) ([]evtlog.Record, error) {
	var fields []evtlog.Field
	for len(s) > 0 {
		size := 4 + int(uint32(s[0])<<24|uint32(s[1])<<16|uint32(s[2])<<8|uint32(s[3]))
		if size < recordHeader+1 {
			return nil, invalid("a record is too short")
		}
		body := s[4:size]
		s = s[size:]
		id, ok := ID(binary.BigEndian.Uint64([]byte(body[:8])))
		flags := body[8]
		if !ok || id.IsZero() || flags&^flagUnbranded != 0 {
			return nil, invalid("a record has no id, or flags of a newer version")
		}
		n, body, ok := cutUvarint(body[9:])
		if !ok || n > uint64(len(body))/2 {
			return nil, invalid("record %s has no room for its %d fields", id, n)
		}
		if int(n) > len(fields) {
			// Room for the other records of the group, if they are like this one.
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
				return nil, invalid("field %d of record %s does not fit it", i, id)
			}
		}
		if len(body) > 0 {
			return nil, invalid("bytes follow the last field of record %s", id)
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

// Select returns the part of the commit that r selects. r.To must be set. The part's Count is 0
// if it has no record.
func (c Block) Select(r archive.Range) (Block, error) {
	if r.Key == "" && !c.Prev.Less(r.After) && !r.To.Less(c.Last) {
		return c, nil
	}
	buf := getBuffer()
	defer buf.release()
	part := Block{Stream: c.Stream, Prev: evtid.Later(c.Prev, r.After), form: c.form & formKeyed}
	body := buf[:0]
	err := c.scan(func(id evtid.ID, record []byte) bool {
		if r.After.Less(id) && !r.To.Less(id) && (r.Key == "" || string(keyOf(record)) == r.Key) {
			part.Last = id
			part.Count++
			body = append(body, record...)
		}
		return id.Less(r.To)
	})
	return part.with(body), err
}

const (
	// selectAhead is the number of commits that SelectEach decompresses together, and keeps in memory.
	selectAhead = 8
	// parallelBytes is the stored size of these commits from which more cores are worth their start.
	parallelBytes = 32 << 10
)

// SelectEach yields the result of [Block.Select] for each commit, in order. A search for a key
// decompresses every commit, so it runs on several cores.
func SelectEach(commits []Block, r archive.Range) iter.Seq2[Block, error] {
	return func(yield func(Block, error) bool) {
		for some := range slices.Chunk(commits, selectAhead) {
			selectEach := selectInTurn
			if r.Key != "" && storedBytes(some) >= parallelBytes {
				selectEach = selectInParallel
			}
			if !selectEach(some, r, yield) {
				return
			}
		}
	}
}

// selectInTurn yields the part of each commit. It returns false if yield has.
func selectInTurn(commits []Block, r archive.Range, yield func(Block, error) bool) bool {
	for _, c := range commits {
		if !yield(c.Select(r)) {
			return false
		}
	}
	return true
}

// selectInParallel is selectInTurn, but selects all parts before it yields the first.
func selectInParallel(commits []Block, r archive.Range, yield func(Block, error) bool) bool {
	parts := make([]Block, len(commits))
	errs := make([]error, len(commits))
	inParallel(len(commits), runtime.GOMAXPROCS(0), func(i int) { parts[i], errs[i] = commits[i].Select(r) })
	for i := range parts {
		if !yield(parts[i], errs[i]) {
			return false
		}
	}
	return true
}

func storedBytes(commits []Block) (n int) {
	for _, c := range commits {
		n += len(c.Data)
	}
	return n
}

// Keys returns the first and last record of each key. It decompresses the commit, unless Cut has made it.
func (c Block) Keys() ([]KeySpan, error) {
	if c.form&formKeyed == 0 || c.keys != nil {
		return c.keys, nil
	}
	var keys keyList
	err := c.scan(func(id evtid.ID, record []byte) bool {
		keys.add(id, record)
		return true
	})
	return keys.spans, err
}

// keyList collects the keys of ascending records. The zero value is empty.
type keyList struct {
	spans []KeySpan
	// index has the position of each key in spans.
	index map[KeyHash]int
}

// add takes an encoded record.
func (l *keyList) add(id evtid.ID, record []byte) {
	key := keyOf(record)
	if len(key) == 0 {
		return
	}
	hash := HashKey(key)
	if i, seen := l.index[hash]; seen {
		l.spans[i].Last = id
		return
	}
	if l.index == nil {
		l.index = map[KeyHash]int{}
	}
	l.index[hash] = len(l.spans)
	l.spans = append(l.spans, KeySpan{hash, archive.Span{First: id, Last: id}})
}

// scan calls visit with each encoded record until it returns false. The bytes are valid during the call.
func (c Block) scan(visit func(id evtid.ID, record []byte) bool) error {
	buf := getBuffer()
	defer buf.release()
	c, err := c.unpack(buf)
	if err != nil {
		return err
	}
	for rest := c.Data[c.headerSize():]; len(rest) >= recordHeader; {
		size := 4 + int(binary.BigEndian.Uint32(rest))
		id, ok := ID(binary.BigEndian.Uint64(rest[4:]))
		if !ok || size < recordHeader || size > len(rest) {
			return invalid("a record does not fit it")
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
	_, n := binary.Uvarint(record[recordHeader:])
	for rest := record[recordHeader+max(n, 0):]; len(rest) > 0; {
		var name, value []byte
		name, rest = cutBytes(rest)
		value, rest = cutBytes(rest)
		if string(name) != evtlog.KeyField {
			continue
		}
		if len(value) > evtlog.MaxKeyBytes || bytes.IndexByte(value, 0) >= 0 {
			break
		}
		return value
	}
	return nil
}

// cutBytes splits off a length and that many bytes. It returns nothing if they do not fit.
func cutBytes(b []byte) (head, rest []byte) {
	size, n := binary.Uvarint(b)
	if n <= 0 || size > uint64(len(b)-n) {
		return nil, nil
	}
	return b[n:][:size], b[n:][size:]
}
