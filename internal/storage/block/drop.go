package block

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

const (
	dropMagic   = "EVD\x02"
	spanSize    = 16
	ownerSize   = 8
	hashSize    = 5
	keySpanSize = hashSize + spanSize
	// maxKeysPerDrop limits the key spans in one encoded drop.
	maxKeysPerDrop = 8192
	// maxListedPerDrop limits the listed keys in one encoded drop, so that the longest keys fit.
	maxListedPerDrop = 2048

	// The values of a drop's action byte.
	actionAdd, actionForget = 0, 1
)

// HashBits is the number of significant bits in a [KeyHash]. A collision only makes a read by key
// search additional blocks.
const HashBits = 8 * hashSize

// A KeyHash represents a record key in the key index.
type KeyHash uint64

// HashKey returns the first [HashBits] of the key's SHA-256.
func HashKey[T string | []byte](key T) KeyHash {
	sum := sha256.Sum256([]byte(key))
	return decodeHash(sum[:])
}

// decodeHash decodes the hash at the start of b, which must be at least 8 bytes long.
func decodeHash(b []byte) KeyHash { return KeyHash(binary.BigEndian.Uint64(b) >> (64 - HashBits)) }

func appendHash(dst []byte, hash KeyHash) []byte {
	return binary.BigEndian.AppendUint64(dst, uint64(hash)<<(64-HashBits))[:len(dst)+hashSize]
}

// A KeySpan is a range of IDs that contains records whose key has the given hash.
type KeySpan struct {
	// Key is not encoded, so it is empty in a parsed drop.
	Key  string
	Hash KeyHash
	archive.Span
}

// A ListedKey is an element of a stream's key list. The key has a record at or above ID.
type ListedKey struct {
	Key string
	ID  evtid.ID
}

// A Drop is the command behind [archive.Archive.Drop]. It raises a stream's floor, so that the
// archive can discard older records, adds Keys to the stream's key index, and adds Listed to its key list.
type Drop struct {
	Stream evtlog.StreamName
	Floor  archive.Floor
	Keys   []KeySpan
	Listed []ListedKey
	// Forget removes Keys and Listed instead. A key stays listed if it has a span above its ID in Listed.
	Forget bool
}

// Encode is the inverse of [ParseDrop].
func (d Drop) Encode() []byte {
	b := appendString([]byte(dropMagic), string(d.Stream))
	b = appendString(b, string(EncodeFloor(d.Floor)))
	action := byte(actionAdd)
	if d.Forget {
		action = actionForget
	}
	var listed []byte
	for _, k := range d.Listed {
		listed = binary.BigEndian.AppendUint64(appendString(listed, k.Key), Word(k.ID))
	}
	b = appendString(append(b, action), string(listed))
	for _, k := range d.Keys {
		b = AppendSpans(appendHash(b, k.Hash), k.Span)
	}
	return b
}

// EncodeDrops encodes the arguments of [archive.Archive.Drop] as one or more drops. Only the last
// drop carries the floor, so all keys are indexed before the floor rises. Errors wrap
// archive.ErrRejected.
func EncodeDrops(stream evtlog.StreamName, to archive.Floor, keys []archive.KeySpan) (drops [][]byte, err error) {
	hashed := make([]KeySpan, len(keys))
	listed := make([]ListedKey, len(keys))
	for i, k := range keys {
		if evtlog.CheckKey(k.Key) != nil {
			return nil, fmt.Errorf("cannot drop records of %s: %w: the span at %q must have a valid key", stream, archive.ErrRejected, k.First)
		}
		hashed[i] = KeySpan{Hash: HashKey(k.Key), Span: k.Span}
		listed[i] = ListedKey{Key: k.Key, ID: k.Last}
	}
	drops = slices.Concat(EncodeKeyDrops(stream, hashed), EncodeListDrops(stream, listed))
	drops = append(drops, Drop{Stream: stream, Floor: to}.Encode())
	for _, b := range drops {
		if _, err := ParseDrop(b); err != nil {
			return nil, err
		}
	}
	return drops, nil
}

// EncodeKeyDrops encodes drops that add keys to the index and leave the floor unchanged. It sorts
// keys in place by ID, because appending to the index is faster than inserting into it.
func EncodeKeyDrops(stream evtlog.StreamName, keys []KeySpan) (drops [][]byte) {
	slices.SortFunc(keys, func(a, b KeySpan) int { return a.Last.Compare(b.Last) })
	for batch := range slices.Chunk(keys, maxKeysPerDrop) {
		drops = append(drops, Drop{Stream: stream, Keys: batch}.Encode())
	}
	return drops
}

// EncodeListDrops encodes drops that only add keys to the key list. It overwrites keys.
func EncodeListDrops(stream evtlog.StreamName, keys []ListedKey) (drops [][]byte) {
	for batch := range slices.Chunk(SortListed(keys), maxListedPerDrop) {
		drops = append(drops, Drop{Stream: stream, Listed: batch}.Encode())
	}
	return drops
}

// SortListed sorts keys in place, and keeps one element for each key.
func SortListed(keys []ListedKey) []ListedKey {
	slices.SortFunc(keys, func(a, b ListedKey) int { return strings.Compare(a.Key, b.Key) })
	return slices.CompactFunc(keys, func(a, b ListedKey) bool { return a.Key == b.Key })
}

// IsDrop reports whether data is a drop and not a block.
func IsDrop(data []byte) bool { return bytes.HasPrefix(data, []byte(dropMagic)) }

// ParseDrop decodes and checks a drop. Errors wrap archive.ErrRejected.
func ParseDrop(data []byte) (Drop, error) {
	if !IsDrop(data) {
		return Drop{}, fmt.Errorf("cannot drop records: %w: the request has the format %.4q instead of %q; use the same version of evtlog in all programs and archive nodes", archive.ErrRejected, data, dropMagic)
	}
	name, rest := cutBytes(data[len(dropMagic):])
	encoded, rest := cutBytes(rest)
	f, ok := DecodeFloor(encoded)
	d := Drop{Stream: evtlog.StreamName(name), Floor: f}
	if err := d.Stream.CheckInArchive(); err != nil {
		return d, fmt.Errorf("cannot drop records: %w: %w", archive.ErrRejected, err)
	}
	if ok {
		rest, ok = d.decodeListed(rest)
	}
	for ; ok && len(rest) >= keySpanSize; rest = rest[keySpanSize:] {
		k := KeySpan{Hash: decodeHash(rest)}
		k.Span, ok = decodeSpan(rest[hashSize:])
		d.Keys = append(d.Keys, k)
	}
	if !ok || len(rest) > 0 || len(data) > maxOversizeBytes {
		return d, fmt.Errorf("cannot drop records of %s: %w: each key must be valid, each span must have two IDs with First <= Last, and all spans must fit in %d bytes", d.Stream, archive.ErrRejected, maxOversizeBytes)
	}
	return d, nil
}

// decodeListed sets Forget and Listed from the start of b, and returns the rest of b.
func (d *Drop) decodeListed(b []byte) (rest []byte, ok bool) {
	if len(b) == 0 || b[0] > actionForget {
		return nil, false
	}
	d.Forget = b[0] == actionForget
	listed, rest := cutBytes(b[1:])
	for len(listed) > 0 {
		key, word := cutBytes(listed)
		if len(word) < 8 {
			return nil, false
		}
		k := ListedKey{Key: string(key)}
		k.ID, ok = ID(binary.BigEndian.Uint64(word))
		if !ok || evtlog.CheckKey(k.Key) != nil {
			return nil, false
		}
		d.Listed = append(d.Listed, k)
		listed = word[8:]
	}
	return rest, listed != nil
}

// EncodeFloor encodes f.Deleted, f.Dropped, f.Owner and f.Lost, in that order.
func EncodeFloor(f archive.Floor) []byte {
	return AppendSpans(binary.BigEndian.AppendUint64(appendIDs(nil, f.Deleted, f.Dropped), f.Owner), f.Lost...)
}

// DecodeFloor is the inverse of [EncodeFloor].
func DecodeFloor(b []byte) (f archive.Floor, ok bool) {
	f.Deleted, f.Dropped, ok = decodeIDs(b)
	if !ok || len(b) < spanSize+ownerSize {
		return f, false
	}
	f.Owner = binary.BigEndian.Uint64(b[spanSize:])
	f.Lost, ok = DecodeSpans(b[spanSize+ownerSize:])
	return f, ok
}

// AppendSpans appends the two IDs of each span.
func AppendSpans(dst []byte, spans ...archive.Span) []byte {
	for _, s := range spans {
		dst = appendIDs(dst, s.First, s.Last)
	}
	return dst
}

// DecodeSpans is the inverse of [AppendSpans].
func DecodeSpans(b []byte) (spans []archive.Span, ok bool) {
	for ; len(b) > 0; b = b[spanSize:] {
		s, ok := decodeSpan(b)
		if !ok {
			return nil, false
		}
		spans = append(spans, s)
	}
	return spans, true
}

func decodeSpan(b []byte) (s archive.Span, ok bool) {
	s.First, s.Last, ok = decodeIDs(b)
	return s, ok && !s.First.IsZero() && !s.Last.Less(s.First)
}

func appendIDs(dst []byte, x, y evtid.ID) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, Word(x)), Word(y))
}

func decodeIDs(b []byte) (x, y evtid.ID, ok bool) {
	if len(b) < spanSize {
		return x, y, false
	}
	x, xOK := ID(binary.BigEndian.Uint64(b))
	y, yOK := ID(binary.BigEndian.Uint64(b[8:]))
	return x, y, xOK && yOK
}
