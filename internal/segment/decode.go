package segment

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"slices"
	"unicode/utf8"

	"github.com/parquet-go/parquet-go/format"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

const (
	// tailBytes is fetched first. It holds the footer of a full segment.
	tailBytes = 64 << 10
	// sumsBytes holds the checksums of 255 row groups. A full segment has about 32.
	sumsBytes = 1024
	// maxFooterBytes leaves room for more than 10,000 stored gaps.
	maxFooterBytes = 1 << 20
)

// Query selects the records with After < id <= To that have one of the Keys, if there are any.
type Query struct {
	After, To evtid.ID
	Keys      map[string]bool
}

// Matches reports whether the query selects a record.
func (q Query) Matches(r evtlog.Record) bool {
	return q.After.Less(r.ID) && !q.To.Less(r.ID) && (q.Keys == nil || q.Keys[r.Key()])
}

// mayMatch reports whether a row group can have a selected record.
func (q Query) mayMatch(g format.RowGroup) bool {
	ids, keys := g.Columns[columnID].MetaData.Statistics, g.Columns[columnKey].MetaData.Statistics
	if string(ids.MaxValue) <= q.After.String() || string(ids.MinValue) > q.To.String() {
		return false
	}
	for key := range q.Keys {
		if string(keys.MinValue) <= key && key <= string(keys.MaxValue) || !utf8.ValidString(key) {
			return true
		}
	}
	return q.Keys == nil
}

// File is a segment whose footer was read. One goroutine uses it. The errors for damaged bytes
// wrap [archive.ErrCorrupt].
type File struct {
	Footer
	name   string
	groups []format.RowGroup
	sums   []byte
	window window
}

// window holds the bytes of the last request.
type window struct {
	get   func(offset, n int64) ([]byte, error)
	from  int64
	bytes []byte
}

func (w *window) fetch(from, to int64) ([]byte, error) {
	if from < w.from || to > w.from+int64(len(w.bytes)) {
		bytes, err := w.get(from, to-from)
		if err != nil {
			return nil, err
		}
		w.from, w.bytes = from, bytes
	}
	return w.bytes[from-w.from : to-w.from], nil
}

// Open reads the footer of a file. get returns n of its bytes.
func Open(name string, size int64, get func(offset, n int64) ([]byte, error)) (*File, error) {
	f := &File{name: name, window: window{get: get}}
	if size < 16 || size > maxBytes {
		return nil, f.damaged(fmt.Sprintf("it has %d bytes", size))
	}
	tail, err := f.window.fetch(max(0, size-tailBytes), size)
	if err != nil {
		return nil, err
	}
	n := footerSize(tail)
	if n > min(size-8, maxFooterBytes) {
		return nil, f.damaged("it has no footer")
	}
	tail, err = f.window.fetch(max(0, size-n-sumsBytes), size)
	if err != nil {
		return nil, err
	}
	footer := tail[len(tail)-int(n):]
	f.sums = tail[:len(tail)-int(n)]
	if !f.intact(0, footer) {
		return nil, f.damaged("its footer does not match its checksum")
	}
	if err := f.decodeFooter(footer, size-n); err != nil {
		return nil, err
	}
	return f, nil
}

// decodeFooter decodes Parquet's footer, which begins at an offset, and ours within it.
func (f *File) decodeFooter(footer []byte, offset int64) error {
	var meta format.FileMetaData
	if _, err := decodeThrift(footer, &meta); err != nil {
		return f.damaged(err.Error())
	}
	ours := slices.IndexFunc(meta.KeyValueMetadata, func(kv format.KeyValue) bool { return kv.Key == footerKey })
	if ours < 0 || json.Unmarshal([]byte(meta.KeyValueMetadata[ours].Value), &f.Footer) != nil {
		return fmt.Errorf("the object %s has an unknown format; use a newer evtlog", f.name)
	}
	if _, prev, _ := ParseName(f.name); prev != f.Prev {
		return f.damaged("it was written under another name")
	}
	if f.Records < 0 || f.Records > maxRecordsSize/recordBytes {
		return f.damaged(fmt.Sprintf("it claims %d records", f.Records))
	}
	if !inOrder(meta.RowGroups, offset) {
		return f.damaged("its footer has impossible offsets")
	}
	f.groups = meta.RowGroups
	return nil
}

// inOrder reports whether the row groups follow each other below end, and contain their columns.
func inOrder(groups []format.RowGroup, end int64) bool {
	within := func(offset, size, from, to int64) bool {
		return from <= offset && offset <= to && 0 <= size && size <= to-offset
	}
	var at int64
	for _, g := range groups {
		if len(g.Columns) != columnCount || !within(g.FileOffset, g.TotalCompressedSize, at, end) {
			return false
		}
		at = g.FileOffset + g.TotalCompressedSize
		for _, c := range g.Columns {
			if !within(c.MetaData.DataPageOffset, c.MetaData.TotalCompressedSize, g.FileOffset, at) {
				return false
			}
		}
	}
	return true
}

func (f *File) damaged(why string) error {
	return fmt.Errorf("%w: the object %s is damaged: %s; put back a good copy, or delete it and run evtlog restore", archive.ErrCorrupt, f.name, why)
}

// intact compares bytes with a checksum: 0 is that of the footer, 1 that of the first row group.
func (f *File) intact(sum int, bytes []byte) bool {
	at := len(f.sums) - 4 - 4*sum
	return at >= 0 && crc32.ChecksumIEEE(bytes) == binary.BigEndian.Uint32(f.sums[at:])
}

// Verify fetches the row groups of a query with one request, and compares their checksums.
func (f *File) Verify(q Query) error {
	var end int64
	for i, g := range slices.Backward(f.groups) {
		if !q.mayMatch(g) {
			continue
		}
		from := f.groups[slices.IndexFunc(f.groups, q.mayMatch)].FileOffset
		end = max(end, g.FileOffset+g.TotalCompressedSize)
		bytes, err := f.window.fetch(from, end)
		if err != nil {
			return err
		}
		if !f.intact(1+i, bytes[g.FileOffset-from:][:g.TotalCompressedSize]) {
			return f.damaged(fmt.Sprintf("row group %d does not match its checksum", i))
		}
	}
	return nil
}

// Read returns the selected records in ascending order, with at most one request.
func (f *File) Read(q Query) (records []evtlog.Record, err error) {
	if err := f.Verify(q); err != nil {
		return nil, err
	}
	if q.Keys == nil && q.After.Less(f.Oldest) && !q.To.Less(f.Last) {
		records = make([]evtlog.Record, 0, f.Records)
	}
	var buffers columns
	pages := pageReader{memory: maxBytes}
	for _, g := range f.groups {
		if !q.mayMatch(g) {
			continue
		}
		for column, c := range g.Columns {
			if column == columnTime {
				continue
			}
			chunk, err := f.window.fetch(c.MetaData.DataPageOffset, c.MetaData.DataPageOffset+c.MetaData.TotalCompressedSize)
			if err != nil {
				return nil, err
			}
			buffers[column], err = pages.appendValues(buffers[column][:0], chunk)
			if err != nil {
				return nil, f.damaged(err.Error())
			}
		}
		unread := buffers
		if records, err = unread.appendRecords(records, q); err != nil {
			return nil, f.damaged(err.Error())
		}
	}
	slices.SortFunc(records, func(a, b evtlog.Record) int { return a.ID.Compare(b.ID) })
	return records, nil
}
