package segment

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/parquet-go/parquet-go"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

const (
	// groupBytes is the [Size] of the records of a row group, the smallest part that is read.
	groupBytes = 1 << 20
	// recordBytes is the [Size] of a record without fields.
	recordBytes = 40
	// maxRecordsSize limits the [Size] of a segment's records. Decoding them takes at most twice
	// as much, which is below maxBytes.
	maxRecordsSize = 48 << 20
	// footerKey names the Footer in Parquet's metadata. A new format gets a new key.
	footerKey = "evtlog.v1"
)

// Footer describes a segment, which covers the ids with Prev < id <= Last.
type Footer struct {
	// Lost are the stored gaps among these ids.
	Lost []archive.Span `json:"lost,omitempty"`
	Prev evtid.ID       `json:"prev,omitzero"`
	Last evtid.ID       `json:"last"`
	// Deleted is the stream's [archive.Floor.Deleted]. The segment has no record at or below it.
	Deleted evtid.ID `json:"deleted,omitzero"`
	// Owner is the [archive.Floor.Owner] of the archive that has written it.
	Owner uint64 `json:"owner,string"`
	// Closed is true once Last never changes.
	Closed bool `json:"closed"`
	// Oldest and Records are set by [Encode].
	Oldest  evtid.ID `json:"oldest,omitzero"`
	Records int      `json:"records"`
}

// Size is about the memory of a decoded record.
func Size(r evtlog.Record) int { return recordBytes + 32*len(r.Fields) + evtlog.Size(r.Fields) }

// SizeOfAll is the sum of [Size].
func SizeOfAll(records []evtlog.Record) (n int) {
	for _, r := range records {
		n += Size(r)
	}
	return n
}

// Encode returns the file for records, which ascend.
func Encode(f Footer, records []evtlog.Record) ([]byte, error) {
	if size := SizeOfAll(records); size > maxRecordsSize {
		return nil, fmt.Errorf("a segment of %d bytes could not be read again; the limit is %d", size, maxRecordsSize)
	}
	if f.Oldest, f.Records = (evtid.ID{}), len(records); len(records) > 0 {
		f.Oldest = records[0].ID
	}
	footer, err := json.Marshal(f)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	w := parquet.NewWriter(&out, parquet.SchemaOf(columnsOfFile{}), parquet.KeyValueMetadata(footerKey, string(footer)),
		parquet.Compression(&parquet.Zstd), parquet.PageBufferSize(2*groupBytes), parquet.DataPageStatistics(false),
		parquet.SkipPageBounds("data"), parquet.SkipPageBounds("fields", "key_value", "key"), parquet.SkipPageBounds("fields", "key_value", "value"),
		parquet.SkipPageBounds("raw", "list", "element"), parquet.SkipPageBounds("layout"))
	var c columns
	rows, size := make([]parquet.Row, 1), 0
	for _, i := range orderByKey(records) {
		rows[0] = c.appendRow(rows[0][:0], records[i])
		_, err := w.WriteRows(rows)
		if size += Size(records[i]); err == nil && size >= groupBytes {
			size, err = 0, w.Flush()
		}
		if err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return addChecksums(out.Bytes())
}

// orderByKey returns the indexes of the records, sorted by key and then by id.
func orderByKey(records []evtlog.Record) []int {
	order, keys := make([]int, len(records)), make([]string, len(records))
	for i, r := range records {
		order[i], keys[i] = i, r.Key()
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(strings.Compare(keys[a], keys[b]), a-b) })
	return order
}

// addChecksums inserts before Parquet's footer a CRC of each row group, last group first, and one of
// the footer. Other readers skip them.
func addChecksums(file []byte) ([]byte, error) {
	f, err := parquet.OpenFile(bytes.NewReader(file), int64(len(file)), parquet.SkipPageIndex(true))
	if err != nil {
		return nil, err
	}
	var sums []byte
	for _, g := range slices.Backward(f.Metadata().RowGroups) {
		sums = binary.BigEndian.AppendUint32(sums, crc32.ChecksumIEEE(file[g.FileOffset:][:g.TotalCompressedSize]))
	}
	at := len(file) - int(footerSize(file))
	return slices.Insert(file, at, binary.BigEndian.AppendUint32(sums, crc32.ChecksumIEEE(file[at:]))...), nil
}

// footerSize returns the size of Parquet's footer with its length and magic.
func footerSize(tail []byte) int64 { return 8 + int64(binary.LittleEndian.Uint32(tail[len(tail)-8:])) }
