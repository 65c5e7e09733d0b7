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

// parquet-go allocates whatever a file claims: the length of a list, the size of a page, the number
// of its values. A checksum does not help against a file that was crafted, and no program recovers
// from a failed allocation. So this file decodes the few forms that Encode writes, and checks each
// number before it uses it.

const (
	// maxBytes limits a file, and the memory into which it is decoded.
	maxBytes = 128 << 20
	// maxThriftItems limits the fields and list items of a footer or a page header. The footer of a
	// full segment has about 10,000.
	maxThriftItems = 1 << 16
	// valueBytes is the memory of a value beside its text.
	valueBytes = 16
)

var (
	errTooLarge = errors.New("it claims more than a segment can hold")
	errPage     = errors.New("a page has an unknown form, or sizes that contradict each other")
)

// allowance is an amount that may still be used.
type allowance int64

func (a *allowance) take(n int64) error {
	if n < 0 || n > int64(*a) {
		return errTooLarge
	}
	*a -= allowance(n)
	return nil
}

// decodeThrift decodes the beginning of data into v, and returns the rest.
func decodeThrift(data []byte, v any) (rest []byte, err error) {
	r := &thriftReader{BytesReader: new(thrift.CompactProtocol).NewReaderFromBytes(data), items: maxThriftItems}
	if err := thrift.NewDecoder(r).Decode(v); err != nil {
		return nil, fmt.Errorf("%.200s", err.Error()) // it has the whole path, which may be long
	}
	return data[r.BytesRead():], nil
}

// thriftReader limits the fields and list items, and with them the depth. Parquet has no sets or maps.
type thriftReader struct {
	thrift.BytesReader
	items allowance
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

// Discard lets the decoder skip a text that it does not know.
func (r *thriftReader) Discard(n int) (int, error) {
	return r.BytesReader.(interface{ Discard(int) (int, error) }).Discard(n)
}

// unpacker never writes beyond the capacity of its destination.
var unpacker = sync.OnceValue(func() *zstd.Decoder {
	d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(maxBytes), zstd.WithDecodeAllCapLimit(true))
	return d
})

// pageReader decodes the pages of text columns.
type pageReader struct {
	memory allowance
	// unpacked is reused for each page.
	unpacked []byte
}

// appendValues appends the values of a column that are not null. Those of a page share memory.
func (p *pageReader) appendValues(values []string, chunk []byte) ([]string, error) {
	for len(chunk) > 0 {
		var h format.PageHeader
		rest, err := decodeThrift(chunk, &h)
		if err != nil {
			return nil, err
		}
		if h.Type != format.DataPageV2 || h.CompressedPageSize < 0 || int(h.CompressedPageSize) > len(rest) {
			return nil, errPage
		}
		values, err = p.appendPage(values, &h, rest[:h.CompressedPageSize])
		if err != nil {
			return nil, err
		}
		chunk = rest[h.CompressedPageSize:]
	}
	return values, nil
}

func (p *pageReader) appendPage(values []string, h *format.PageHeader, page []byte) ([]string, error) {
	v2 := h.DataPageHeaderV2.V
	count := int64(v2.NumValues) - int64(v2.NumNulls)
	if count == 0 {
		return values, nil
	}
	if err := p.memory.take(count * valueBytes); err != nil {
		return nil, err
	}
	data, err := p.unpack(h, page)
	if err != nil {
		return nil, err
	}
	switch v2.Encoding {
	case format.DeltaLengthByteArray:
		return appendTexts(values, data, int(count))
	case format.DeltaByteArray:
		return p.appendPrefixed(values, data, int(count))
	}
	return nil, errPage
}

// unpack returns the encoded values of a page. It skips the levels, which say where the nulls and
// the ends of lists are: the layout says that, too.
func (p *pageReader) unpack(h *format.PageHeader, page []byte) ([]byte, error) {
	v2 := h.DataPageHeaderV2.V
	levels := int64(v2.RepetitionLevelsByteLength) + int64(v2.DefinitionLevelsByteLength)
	if levels < 0 || levels > int64(len(page)) {
		return nil, errPage
	}
	size := int64(h.UncompressedPageSize) - levels
	if err := p.memory.take(size); err != nil {
		return nil, err
	}
	if int64(cap(p.unpacked)) < size {
		p.unpacked = make([]byte, size)
	}
	return unpacker().DecodeAll(page[levels:], p.unpacked[:0:size])
}

// appendTexts decodes DELTA_LENGTH_BYTE_ARRAY: the lengths, then the texts.
func appendTexts(values []string, data []byte, count int) ([]string, error) {
	lengths, data, err := cutNumbers(data, count)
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

// appendPrefixed decodes DELTA_BYTE_ARRAY: how much each text shares with the one before, then the rests.
func (p *pageReader) appendPrefixed(values []string, data []byte, count int) ([]string, error) {
	shared, data, err := cutNumbers(data, count)
	if err != nil {
		return nil, err
	}
	values, err = appendTexts(values, data, count)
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

// cutNumbers decodes count numbers, at least one, in DELTA_BINARY_PACKED. The first is in the header.
// Each block has its least difference, a bit width for each of its parts, and these parts.
func cutNumbers(data []byte, count int) (numbers []int32, rest []byte, err error) {
	const maxBlock = 1 << 16
	c := cursor{rest: data}
	block, parts, total, number := c.uvarint(), c.uvarint(), c.uvarint(), c.zigzag()
	if total != uint64(count) || block > maxBlock || parts == 0 || block < parts || block/parts%32 != 0 {
		return nil, nil, errPage
	}
	perPart := int(block / parts)
	numbers = append(make([]int32, 0, count), number)
	for len(numbers) < count && !c.short {
		least := c.zigzag()
		for _, width := range c.bytes(int(parts)) {
			n := min(perPart, count-len(numbers))
			if n == 0 {
				break
			}
			packed := c.bytes(perPart * int(width) / 8)
			if c.short || width > 32 {
				return nil, nil, errPage
			}
			for i := range n {
				number += least + bitsAt(packed, i, int(width))
				numbers = append(numbers, number)
			}
		}
	}
	if c.short {
		return nil, nil, errPage
	}
	return numbers, c.rest, nil
}

// bitsAt returns the i-th number of a width, counted from the lowest bit of the first byte.
func bitsAt(packed []byte, i, width int) int32 {
	var word [8]byte
	copy(word[:], packed[i*width/8:])
	return int32(binary.LittleEndian.Uint64(word[:]) >> (i * width % 8) & (1<<width - 1))
}

// cursor reads bytes from the front. If they do not suffice, it sets short and returns zero values.
type cursor struct {
	rest  []byte
	short bool
}

func (c *cursor) bytes(n int) []byte {
	if n > len(c.rest) {
		c.short = true
		return nil
	}
	front := c.rest[:n]
	c.rest = c.rest[n:]
	return front
}

func (c *cursor) uvarint() uint64 {
	u, n := binary.Uvarint(c.rest)
	if n <= 0 {
		c.short = true
		return 0
	}
	c.rest = c.rest[n:]
	return u
}

func (c *cursor) zigzag() int32 {
	u := c.uvarint()
	return int32(u>>1) ^ -int32(u&1)
}
