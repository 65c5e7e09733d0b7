package segment

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/parquet-go/parquet-go/encoding/thrift"
	"github.com/parquet-go/parquet-go/format"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func marshal(v any) []byte { return must(thrift.Marshal(new(thrift.CompactProtocol), v)) }

// parts holds the row group and the metadata of a file with one row group.
type parts struct {
	group []byte
	meta  format.FileMetaData
}

func takeApart() (p parts) {
	records := []evtlog.Record{{ID: archivetest.ID(1)}, {ID: archivetest.ID(2)}, {ID: archivetest.ID(3)}, {ID: archivetest.ID(4)}}
	records[1].Fields = []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("data", `"\ud83d"`), evtlog.F("raw", "\xff")}
	file := must(Encode(Footer{}, records))
	must(0, thrift.Unmarshal(new(thrift.CompactProtocol), file[len(file)-int(footerSize(file)):len(file)-8], &p.meta))
	p.group = file[4:][:p.meta.RowGroups[0].TotalCompressedSize]
	return p
}

// seal assembles a file with valid checksums.
func seal(group, footer []byte) []byte {
	footer = append(binary.LittleEndian.AppendUint32(slices.Clone(footer), uint32(len(footer))), "PAR1"...)
	file := binary.BigEndian.AppendUint32(append([]byte("PAR1"), group...), crc32.ChecksumIEEE(group))
	return append(binary.BigEndian.AppendUint32(file, crc32.ChecksumIEEE(footer)), footer...)
}

// withPage returns a file in which a column is one page of count values.
func withPage(column int, count int32, encoding format.Encoding, data []byte, change func(*format.PageHeader)) []byte {
	packed := must(zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))).EncodeAll(data, nil)
	h := format.PageHeader{Type: format.DataPageV2, UncompressedPageSize: int32(len(data)), CompressedPageSize: int32(len(packed))}
	h.DataPageHeaderV2 = thrift.New(format.DataPageHeaderV2{NumValues: count, NumRows: 4, Encoding: encoding})
	change(&h)
	p, page := takeApart(), append(marshal(&h), packed...)
	g := &p.meta.RowGroups[0]
	g.Columns[column].MetaData.DataPageOffset, g.Columns[column].MetaData.TotalCompressedSize = 4+g.TotalCompressedSize, int64(len(page))
	g.TotalCompressedSize += int64(len(page))
	return seal(slices.Concat(p.group, page), marshal(&p.meta))
}

// series encodes count numbers that begin at first and rise by step, in a few bytes.
func series(count int, first, step int64) []byte {
	const block = 1 << 16
	data := binary.AppendVarint(binary.AppendUvarint(append(binary.AppendUvarint(nil, block), 1), uint64(count)), first)
	return append(data, bytes.Repeat(append(binary.AppendVarint(nil, step), 0), (count+block-2)/block)...)
}

func TestCraftedFilesAreRejected(t *testing.T) {
	t.Parallel()
	footer := func(change func(*format.FileMetaData)) []byte {
		p := takeApart()
		change(&p.meta)
		return seal(p.group, marshal(&p.meta))
	}
	records := func(n string) []byte {
		return footer(func(m *format.FileMetaData) {
			m.KeyValueMetadata[0].Value = strings.Replace(m.KeyValueMetadata[0].Value, `"records":4`, `"records":`+n, 1)
		})
	}
	layouts := func(count int32, data []byte, change func(*format.PageHeader)) []byte {
		return withPage(columnLayout, count, format.DeltaLengthByteArray, data, change)
	}
	asIs, empty := func(*format.PageHeader) {}, series(4, 0, 0)
	if got, _, err := read(layouts(4, append(series(4, 1, 0), "ksru"...), asIs), Query{To: evtid.Max}); len(got) != 4 {
		t.Fatalf("a file that was crafted without a fault: %v", err)
	}
	for name, file := range map[string][]byte{
		"too many records":         records("99999999999"),
		"a negative number":        records("-1"),
		"two billion row groups":   seal(nil, binary.AppendUvarint([]byte{0x49, 0xfc}, math.MaxInt32)),
		"a deep footer":            seal(nil, bytes.Repeat([]byte{0xfc}, 1<<19)),
		"a missing column":         footer(func(m *format.FileMetaData) { m.RowGroups[0].Columns = m.RowGroups[0].Columns[:1] }),
		"a huge row group":         footer(func(m *format.FileMetaData) { m.RowGroups[0].TotalCompressedSize = 1 << 40 }),
		"a negative offset":        footer(func(m *format.FileMetaData) { m.RowGroups[0].FileOffset = -1 }),
		"a column outside":         footer(func(m *format.FileMetaData) { m.RowGroups[0].Columns[0].MetaData.DataPageOffset = math.MaxInt64 }),
		"a huge page":              layouts(4, empty, func(h *format.PageHeader) { h.UncompressedPageSize = math.MaxInt32 }),
		"a huge compressed page":   layouts(4, empty, func(h *format.PageHeader) { h.CompressedPageSize = math.MaxInt32 }),
		"huge levels":              layouts(4, empty, func(h *format.PageHeader) { h.DataPageHeaderV2.V.DefinitionLevelsByteLength = math.MaxInt32 }),
		"a page above its size":    layouts(4, append(series(4, 0, 0), make([]byte, 1<<20)...), func(h *format.PageHeader) { h.UncompressedPageSize = 20 }),
		"two billion values":       layouts(math.MaxInt32, series(math.MaxInt32, 0, 0), asIs),
		"two billion lengths":      layouts(4, series(math.MaxInt32, 0, 0), asIs),
		"a text beyond the page":   layouts(4, series(4, 1<<30, 0), asIs),
		"pages that are unaligned": layouts(4, append(series(4, 1, 0), "ksru"...), func(h *format.PageHeader) { h.DataPageHeaderV2.V.NumRows = 3 }),
		"more rows than ids":       layouts(5, series(5, 0, 0), asIs),
		"more fields than values":  layouts(4, append(series(4, 1, 0), "kkkk"...), asIs),
		"prefixes that ever grow":  withPage(columnID, 1<<20, format.DeltaByteArray, slices.Concat(series(1<<20, 0, 1), series(1<<20, 1, 0), make([]byte, 1<<20)), asIs),
		"a prefix of no such text": withPage(columnID, 4, format.DeltaByteArray, slices.Concat(series(4, 1, 0), empty), asIs),
	} {
		if got, _, err := read(file, Query{To: evtid.Max}); !errors.Is(err, archive.ErrCorrupt) || len(err.Error()) > 500 {
			t.Errorf("%s: %d records, %.600v", name, len(got), err)
		}
	}
	if _, err := Open("q/s/ffffffffffffffff.parquet", 1<<40, nil); !errors.Is(err, archive.ErrCorrupt) {
		t.Errorf("a terabyte: %v", err)
	}
}

// The modified file has valid checksums, so it may legitimately decode to different records.
func TestCraftedByteNeverCrashesDecoder(t *testing.T) {
	t.Parallel()
	p := takeApart()
	whole := slices.Concat(p.group, marshal(&p.meta))
	for i := range whole {
		for _, b := range []byte{0, 0x7f, 0xff} {
			changed := slices.Clone(whole)
			changed[i] = b
			_, _, _ = read(seal(changed[:len(p.group)], changed[len(p.group):]), Query{To: evtid.Max})
		}
	}
}

func FuzzPage(f *testing.F) {
	f.Add(int32(4), true, slices.Concat(series(4, 0, 1), series(4, 1, 0), []byte("abcd")))
	f.Add(int32(3), false, []byte("\x80\x01\x04\x03\x02\x00\x01\x00\x00\x00\x01\x00\x00\x00abbcc"))
	f.Fuzz(func(t *testing.T, count int32, prefixed bool, data []byte) {
		p, n := pageReader{memory: 1 << 20}, 1+int(uint32(count)%10_000)
		values, err := appendStrings(nil, data, n)
		if prefixed {
			values, err = p.appendPrefixed(nil, data, n)
		}
		if err == nil && len(values) != n {
			t.Fatalf("%d values, want %d", len(values), n)
		}
	})
}
