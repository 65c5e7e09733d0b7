package segment

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/klauspost/compress/zstd"
	"github.com/parquet-go/parquet-go/encoding/thrift"
	"github.com/parquet-go/parquet-go/format"
)

// This file decodes Parquet data pages without parquet-go's reader, which allocates as much memory
// as the lengths and counts in a file demand. A crafted file with valid checksums could therefore
// crash the process by exhausting its memory. The decoder here supports only the encodings that
// Encode writes, and validates every size before using it.

const (
	// maxBytes limits both the size of a file and the memory used to decode it.
	maxBytes = 128 << 20
	// maxThriftItems limits the fields and list items of a footer or a page header. The footer of a
	// full segment has about 10,000.
	maxThriftItems = 1 << 16
	// valueBytes is the memory overhead of a decoded value: one string header.
	valueBytes = 16
)

var (
	errTooLarge = errors.New("a declared size exceeds the limit for a Parquet object")
	errPage     = errors.New("a page has an unsupported format or inconsistent sizes")
)

// A budget is the number of bytes or items that a decoder may still consume.
type budget int64

func (a *budget) take(n int64) error {
	if n < 0 || n > int64(*a) {
		return errTooLarge
	}
	*a -= budget(n)
	return nil
}

// decodeThrift decodes the beginning of data into v, and returns the rest.
func decodeThrift(data []byte, v any) (rest []byte, err error) {
	r := &thriftReader{BytesReader: new(thrift.CompactProtocol).NewReaderFromBytes(data), items: maxThriftItems}
	if err := thrift.NewDecoder(r).Decode(v); err != nil {
		return nil, fmt.Errorf("%.200s", err.Error()) // truncated, because the error includes the full field path
	}
	return data[r.BytesRead():], nil
}

// thriftReader limits the total number of fields and list items, which also bounds the nesting
// depth. It rejects sets and maps, which Parquet does not use.
type thriftReader struct {
	thrift.BytesReader
	items budget
}

func (r *thriftReader) ReadField() (thrift.Field, error) {
	if err := r.items.take(1); err != nil {
		return thrift.Field{}, err
	}
	return r.BytesReader.ReadField()
}

func (r *thriftReader) ReadList() (thrift.List, error) {
	list, err := r.BytesReader.ReadList()
	if err != nil {
		return list, err
	}
	return list, r.items.take(int64(list.Size))
}

func (r *thriftReader) ReadSet() (thrift.Set, error) { return thrift.Set{}, errors.ErrUnsupported }
func (r *thriftReader) ReadMap() (thrift.Map, error) { return thrift.Map{}, errors.ErrUnsupported }

// Discard lets the Thrift decoder skip the content of an unknown string field.
func (r *thriftReader) Discard(n int) (int, error) {
	return r.BytesReader.(interface{ Discard(int) (int, error) }).Discard(n)
}

// decompressor never writes beyond the capacity of its destination.
var decompressor = sync.OnceValue(func() *zstd.Decoder {
	d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(maxBytes), zstd.WithDecodeAllCapLimit(true))
	return d
})

// A page is a data page whose header has been decoded.
type page struct {
	// values excludes nulls, and size is the number of bytes after decompression.
	rows, values, size int64
	encoding           format.Encoding
	compressed         []byte
}

// pageHeader is the part of [format.PageHeader] that the decoder needs. That type's optional fields
// are slow to decode, and a read by key decodes the header of each page that it skips.
type pageHeader struct {
	Type                 format.PageType `thrift:"1,required"`
	UncompressedPageSize int32           `thrift:"2,required"`
	CompressedPageSize   int32           `thrift:"3,required"`
	V2                   struct {
		NumValues                  int32           `thrift:"1,required"`
		NumNulls                   int32           `thrift:"2,required"`
		NumRows                    int32           `thrift:"3,required"`
		Encoding                   format.Encoding `thrift:"4,required"`
		DefinitionLevelsByteLength int32           `thrift:"5,required"`
		RepetitionLevelsByteLength int32           `thrift:"6,required"`
		IsCompressed               bool            `thrift:"7,optional"`
	} `thrift:"8,required"`
}

// cutPage returns the first page of a column chunk, and the rest. It skips the repetition and
// definition levels, because the layout column already tells which values belong to each row.
func cutPage(chunk []byte) (first page, rest []byte, err error) {
	var h pageHeader
	rest, err = decodeThrift(chunk, &h)
	if err != nil {
		return page{}, nil, err
	}
	v2 := h.V2
	levels, end := int64(v2.RepetitionLevelsByteLength)+int64(v2.DefinitionLevelsByteLength), int64(h.CompressedPageSize)
	if h.Type != format.DataPageV2 || levels < 0 || levels > end || end > int64(len(rest)) {
		return page{}, nil, errPage
	}
	return page{
		rows: int64(v2.NumRows), values: int64(v2.NumValues) - int64(v2.NumNulls), size: int64(h.UncompressedPageSize) - levels,
		encoding: v2.Encoding, compressed: rest[levels:end],
	}, rest[end:], nil
}

// pageReader decodes the pages of text columns.
type pageReader struct{ memory budget }

// pageBuffers holds buffers for decompression. A read by key decodes so little that allocating its own
// buffer would be a large part of its cost.
var pageBuffers = sync.Pool{New: func() any { return new([]byte) }}

// appendValues decodes a column chunk and appends its non-null values. Values from the same page
// share one allocation.
func (p *pageReader) appendValues(values []string, chunk []byte) ([]string, error) {
	for len(chunk) > 0 {
		first, rest, err := cutPage(chunk)
		if err != nil {
			return nil, err
		}
		values, err = p.appendPage(values, first)
		if err != nil {
			return nil, err
		}
		chunk = rest
	}
	return values, nil
}

func (p *pageReader) appendPage(values []string, from page) ([]string, error) {
	count := from.values
	if count == 0 {
		return values, nil
	}
	if err := p.memory.take(count * valueBytes); err != nil {
		return nil, err
	}
	buffer := pageBuffers.Get().(*[]byte)
	defer pageBuffers.Put(buffer)
	data, err := p.decompress(from, buffer)
	if err != nil {
		return nil, err
	}
	switch from.encoding {
	case format.DeltaLengthByteArray:
		return appendStrings(values, data, int(count))
	case format.DeltaByteArray:
		return p.appendPrefixed(values, data, int(count))
	}
	return nil, errPage
}

// decompress returns the encoded values of a page in buffer, which it grows if necessary.
func (p *pageReader) decompress(from page, buffer *[]byte) ([]byte, error) {
	if err := p.memory.take(from.size); err != nil {
		return nil, err
	}
	*buffer = slices.Grow((*buffer)[:0], int(from.size))
	return decompressor().DecodeAll(from.compressed, (*buffer)[:0:from.size])
}

// appendStrings decodes DELTA_LENGTH_BYTE_ARRAY, which stores all lengths followed by the
// concatenated strings.
func appendStrings(values []string, data []byte, count int) ([]string, error) {
	lengths, data, err := decodeDeltaPacked(data, count)
	if err != nil {
		return nil, err
	}
	text := string(data)
	values = slices.Grow(values, count)
	for _, n := range lengths {
		if n < 0 || int(n) > len(text) {
			return nil, errPage
		}
		values, text = append(values, text[:n]), text[n:]
	}
	return values, nil
}

// appendPrefixed decodes DELTA_BYTE_ARRAY, which stores the length of the prefix that each string
// shares with its predecessor, followed by the suffixes.
func (p *pageReader) appendPrefixed(values []string, data []byte, count int) ([]string, error) {
	shared, data, err := decodeDeltaPacked(data, count)
	if err != nil {
		return nil, err
	}
	values, err = appendStrings(values, data, count)
	if err != nil {
		return nil, err
	}
	added := values[len(values)-count:]
	length, total := 0, 0
	for i, n := range shared {
		if n < 0 || int(n) > length {
			return nil, errPage
		}
		if err := p.memory.take(int64(n)); err != nil {
			return nil, err
		}
		length = int(n) + len(added[i])
		total += length
	}
	var text strings.Builder
	text.Grow(total)
	before := ""
	for i, n := range shared {
		start := text.Len()
		text.WriteString(before[:n])
		text.WriteString(added[i])
		before = text.String()[start:]
		added[i] = before
	}
	return values, nil
}

// decodeDeltaPacked decodes count integers (at least one) in DELTA_BINARY_PACKED encoding, and
// returns the remaining data. The header contains the first integer. Each following block contains
// its minimum delta, the bit width of each miniblock, and the miniblocks.
func decodeDeltaPacked(data []byte, count int) (numbers []int32, rest []byte, err error) {
	const maxBlock = 1 << 16
	c := cursor{rest: data}
	block, miniblocks, total, number := c.uvarint(), c.uvarint(), c.uvarint(), c.zigzag()
	validBlockSize := block <= maxBlock && miniblocks != 0 && block >= miniblocks && block/miniblocks%32 == 0
	if total != uint64(count) || !validBlockSize {
		return nil, nil, errPage
	}
	perMiniblock := int(block / miniblocks)
	numbers = append(make([]int32, 0, count), number)
	for len(numbers) < count && !c.truncated {
		minDelta := c.zigzag()
		for _, width := range c.bytes(int(miniblocks)) {
			n := min(perMiniblock, count-len(numbers))
			if n == 0 {
				break
			}
			packed := c.bytes(perMiniblock * int(width) / 8)
			if c.truncated || width > 32 {
				return nil, nil, errPage
			}
			for i := range n {
				number += minDelta + bitsAt(packed, i, int(width))
				numbers = append(numbers, number)
			}
		}
	}
	if c.truncated {
		return nil, nil, errPage
	}
	return numbers, c.rest, nil
}

// bitsAt returns the i-th integer of width bits in packed, which is filled from the least
// significant bit.
func bitsAt(packed []byte, i, width int) int32 {
	var word [8]byte
	copy(word[:], packed[i*width/8:])
	return int32(binary.LittleEndian.Uint64(word[:]) >> (i * width % 8) & (1<<width - 1))
}

// A cursor consumes a byte slice. If too few bytes remain, its methods set truncated and return
// zero values.
type cursor struct {
	rest      []byte
	truncated bool
}

func (c *cursor) bytes(n int) []byte {
	if n > len(c.rest) {
		c.truncated = true
		return nil
	}
	front := c.rest[:n]
	c.rest = c.rest[n:]
	return front
}

func (c *cursor) uvarint() uint64 {
	u, n := binary.Uvarint(c.rest)
	if n <= 0 {
		c.truncated = true
		return 0
	}
	c.rest = c.rest[n:]
	return u
}

func (c *cursor) zigzag() int32 {
	u := c.uvarint()
	return int32(u>>1) ^ -int32(u&1)
}
