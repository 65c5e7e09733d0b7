package segment

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"runtime"
	"slices"
	"strings"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/compress/zstd"
	"golang.org/x/sync/errgroup"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

const (
	// groupBytes is the target [Size] of a Parquet row group, the smallest unit that a reader
	// fetches.
	groupBytes = 1 << 20
	// A band, the smallest unit that a reader decodes, ends when it has both bandRows rows and a [Size]
	// of bandBytes. Smaller bands compress much worse, and make a read by key only slightly faster.
	bandRows, bandBytes = 128, 128 << 10
	// pageBufferBytes is the size at which the Parquet writer ends the page of a single column, which
	// must not happen inside a band. Only a record that also ends its row group can reach this size.
	pageBufferBytes = 2 * groupBytes
	// StripeBytes is the target [Size] of a [Stripe].
	StripeBytes = 6 * groupBytes
	// recordBytes is the [Size] of a record without fields.
	recordBytes = 40
	// maxRecordsSize limits the total [Size] of a segment's records. Decoding needs at most twice
	// that much memory, so every segment that Encode accepts stays within the decoder's limit,
	// maxBytes.
	maxRecordsSize = 48 << 20
	// maxEncoders limits how many row groups are encoded concurrently. Each encoder uses a few
	// times groupBytes of memory.
	maxEncoders = 4
	// footerKey is the key of the Footer in Parquet's key-value metadata. A new format version must
	// use a new key.
	footerKey = "evtlog.v1"
)

// zstdCodec is shared so that its encoders are reused.
var zstdCodec = &zstd.Codec{Level: zstd.SpeedFastest}

// Footer is evtlog's metadata in a segment. The segment covers the range Prev < ID <= Last.
type Footer struct {
	// Lost lists the ranges within the segment whose records are known to be missing. After a repair,
	// a range can still contain records. If it contains one record of a key, it contains all of them.
	Lost []archive.Span `json:"lost,omitempty"`
	Prev evtid.ID       `json:"prev,omitzero"`
	Last evtid.ID       `json:"last"`
	// Deleted is the stream's [archive.Floor.Deleted] when the segment was last extended or purged.
	// The segment contains no record at or below that ID.
	Deleted evtid.ID `json:"deleted,omitzero"`
	// Owner is the [archive.Floor.Owner] of the archive that wrote the segment.
	Owner uint64 `json:"owner,string"`
	// Closed is true if no more records will be added, so that Last is final.
	Closed bool `json:"closed"`
	// Stripes, Oldest and Records are set by [Encode].
	Stripes []Stripe `json:"stripes,omitempty"`
	Oldest  evtid.ID `json:"oldest,omitzero"`
	Records int      `json:"records"`
}

// A Stripe is a series of row groups that covers a contiguous range of IDs. Within a stripe, rows
// are sorted by key, so a read by key can skip most row groups. The stripes themselves are in ID
// order, so a sequential read needs only one stripe in memory.
type Stripe struct {
	// Last is the ID of the stripe's newest record.
	Last    evtid.ID `json:"last"`
	Records int      `json:"records"`
}

// Stripe returns the query for all records of the i-th stripe.
func (f Footer) Stripe(i int) Query {
	if i == 0 {
		return Query{After: f.Oldest.Prev(), To: f.Stripes[0].Last}
	}
	return Query{After: f.Stripes[i-1].Last, To: f.Stripes[i].Last}
}

// Size estimates how many bytes of memory a decoded record occupies.
func Size(r evtlog.Record) int { return recordBytes + 32*len(r.Fields) + evtlog.Size(r.Fields) }

// SizeOfAll is the sum of [Size].
func SizeOfAll(records []evtlog.Record) (n int) {
	for _, r := range records {
		n += Size(r)
	}
	return n
}

// Encode returns the content of a segment that holds records, which must be in ascending ID order.
func Encode(f Footer, records []evtlog.Record) ([]byte, error) {
	if size := SizeOfAll(records); size > maxRecordsSize {
		return nil, fmt.Errorf("cannot write a Parquet object with %d bytes of records: the limit is %d", size, maxRecordsSize)
	}
	f.Records = len(records)
	f.Oldest = evtid.ID{}
	if len(records) > 0 {
		f.Oldest = records[0].ID
	}
	f.Stripes = splitStripes(records)
	footer, err := json.Marshal(f)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	w := parquet.NewGenericWriter[any](&out, parquet.SchemaOf(parquetSchema{}), parquet.KeyValueMetadata(footerKey, string(footer)),
		parquet.Compression(zstdCodec), parquet.PageBufferSize(pageBufferBytes), parquet.DataPageStatistics(false),
		parquet.SkipPageBounds("data"), parquet.SkipPageBounds("fields", "key_value", "key"), parquet.SkipPageBounds("fields", "key_value", "value"),
		parquet.SkipPageBounds("raw", "list", "element"), parquet.SkipPageBounds("layout"))
	if err := writeGroups(w, splitRowGroups(f.Stripes, records)); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return addChecksums(out.Bytes())
}

// splitStripes divides ascending records into stripes.
func splitStripes(records []evtlog.Record) (stripes []Stripe) {
	count, size := 0, 0
	for i, r := range records {
		count++
		size += Size(r)
		if size >= StripeBytes || i == len(records)-1 {
			stripes = append(stripes, Stripe{Last: r.ID, Records: count})
			count, size = 0, 0
		}
	}
	return stripes
}

// splitRowGroups sorts each stripe's records by key and splits them into row groups. A row group
// never spans two stripes.
func splitRowGroups(stripes []Stripe, records []evtlog.Record) (groups [][]evtlog.Record) {
	for _, s := range stripes {
		sorted := sortedByKey(records[:s.Records])
		records = records[s.Records:]
		first, size := 0, 0
		for i, r := range sorted {
			size += Size(r)
			if size >= groupBytes || i == len(sorted)-1 {
				groups = append(groups, sorted[first:i+1])
				first, size = i+1, 0
			}
		}
	}
	return groups
}

// writeGroups encodes row groups concurrently, because compression dominates the time of an upload,
// and writes them in order.
func writeGroups(w *parquet.GenericWriter[any], groups [][]evtlog.Record) error {
	writers := make([]*parquet.ConcurrentRowGroupWriter, min(maxEncoders, runtime.GOMAXPROCS(0)))
	for some := range slices.Chunk(groups, len(writers)) {
		var encoders errgroup.Group
		for i, records := range some {
			if writers[i] == nil {
				writers[i] = w.BeginRowGroup()
			}
			encoders.Go(func() error { return encodeGroup(writers[i], records) })
		}
		if err := encoders.Wait(); err != nil {
			return err
		}
		for _, group := range writers[:len(some)] {
			if _, err := group.Commit(); err != nil {
				return err
			}
		}
	}
	return nil
}

// encodeGroup compresses records into the memory of a row group, one band at a time.
func encodeGroup(group *parquet.ConcurrentRowGroupWriter, records []evtlog.Record) error {
	var row rowBuilder
	rows, size := 0, 0
	for _, r := range records {
		if _, err := group.WriteRows([]parquet.Row{row.build(r)}); err != nil {
			return err
		}
		rows++
		size += Size(r)
		if rows >= bandRows && size >= bandBytes {
			if err := group.Flush(); err != nil { // ends the page of every column
				return err
			}
			rows, size = 0, 0
		}
	}
	return group.Flush()
}

// sortedByKey returns a copy of ascending records, sorted by key and then by ID.
func sortedByKey(records []evtlog.Record) []evtlog.Record {
	order := make([]int, len(records))
	keys := make([]string, len(records))
	for i, r := range records {
		order[i] = i
		keys[i] = r.Key()
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(strings.Compare(keys[a], keys[b]), a-b) })
	sorted := make([]evtlog.Record, len(records))
	for i, from := range order {
		sorted[i] = records[from]
	}
	return sorted
}

// addChecksums inserts CRC-32 checksums immediately before the Parquet footer, where other Parquet
// readers ignore them: one per row group, last group first, and then one for the footer.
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
