package filestore

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// A posting is an element of the key index. It states that the key with this hash has records
// between the IDs first and last, inclusive. Both IDs are encoded with block.Word.
type posting struct {
	hash        block.KeyHash
	first, last uint64
}

func postingsOf(keys []block.KeySpan) []posting {
	postings := make([]posting, len(keys))
	for i, k := range keys {
		postings[i] = posting{k.Hash, block.Word(k.First), block.Word(k.Last)}
	}
	return postings
}

func (p posting) span() (s archive.Span) {
	s.First, _ = block.ID(p.first)
	s.Last, _ = block.ID(p.last)
	return s
}

// within returns the part of p with after < id <= to. ok is false if it is empty.
func (p posting) within(after, to uint64) (_ posting, ok bool) {
	p.first, p.last = max(p.first, after+1), min(p.last, to)
	return p, p.first <= p.last
}

// postingsWithin returns a copy of the parts of postings with after < id <= to.
func postingsWithin(postings []posting, after, to uint64) []posting {
	return appendWithin(make([]posting, 0, len(postings)), postings, after, to)
}

// appendWithin appends the result of postingsWithin to parts.
func appendWithin(parts, postings []posting, after, to uint64) []posting {
	for _, p := range postings {
		if part, ok := p.within(after, to); ok {
			parts = append(parts, part)
		}
	}
	return parts
}

// sortPostings sorts postings by hash and ID, and merges overlapping postings of the same hash. It
// overwrites its argument.
func sortPostings(postings []posting) []posting {
	slices.SortFunc(postings, func(a, b posting) int {
		if a.hash != b.hash {
			return cmp.Compare(a.hash, b.hash)
		}
		return cmp.Compare(a.first, b.first)
	})
	joined := postings[:0]
	for _, p := range postings {
		if n := len(joined) - 1; n >= 0 && joined[n].hash == p.hash && p.first <= joined[n].last {
			joined[n].last = max(joined[n].last, p.last)
		} else {
			joined = append(joined, p)
		}
	}
	return joined
}

// lastIDs returns the last ID of each posting.
func lastIDs(postings []posting) []uint64 {
	ids := make([]uint64, len(postings))
	for i, p := range postings {
		ids[i] = p.last
	}
	return ids
}

// The tail of an encoded ID is its low bits. The higher bits hold the timestamp in milliseconds.
const (
	tailBits = 22
	tailMask = 1<<tailBits - 1
)

// appendPostings delta-encodes sorted postings of the run that ends at end. See
// docs/contributing/formats/archive-file.md.
func appendPostings(dst []byte, end uint64, postings []posting) []byte {
	prev := posting{first: end}
	for _, p := range postings {
		length := p.last - p.first
		dst = binary.AppendUvarint(dst, uint64(p.hash-prev.hash)<<1|min(length, 1))
		dst = binary.AppendVarint(dst, int64(p.first>>tailBits)-int64(prev.first>>tailBits))
		dst = binary.AppendUvarint(dst, (p.first^prev.first)&tailMask)
		if length > 0 {
			dst = binary.AppendUvarint(dst, length)
		}
		prev = p
	}
	return dst
}

// decodePostings is the inverse of appendPostings, for the postings with low <= hash <= high. It
// appends them to dst. ok is false if b ends within a posting.
func decodePostings(dst []posting, end uint64, b []byte, low, high block.KeyHash) (_ []posting, ok bool) {
	in := varintReader{rest: b}
	for p := (posting{first: end}); len(in.rest) > 0; {
		head := in.uvarint()
		p.hash += block.KeyHash(head >> 1)
		if p.hash > high {
			break
		}
		p.first += uint64(in.varint()) << tailBits
		p.first ^= in.uvarint()
		p.last = p.first
		if head&1 == 1 {
			p.last += in.uvarint()
		}
		if p.hash >= low {
			dst = append(dst, p)
		}
	}
	return dst, !in.failed
}

// A varintReader reads consecutive varints. After a malformed varint, rest is empty and failed is
// true.
type varintReader struct {
	rest   []byte
	failed bool
}

func (in *varintReader) uvarint() uint64 {
	v, size := binary.Uvarint(in.rest)
	in.skip(size)
	return v
}

func (in *varintReader) varint() int64 {
	v, size := binary.Varint(in.rest)
	in.skip(size)
	return v
}

func (in *varintReader) skip(size int) {
	if size <= 0 {
		in.rest, in.failed = nil, true
		return
	}
	in.rest = in.rest[size:]
}
