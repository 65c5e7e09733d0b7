package segment

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"unicode/utf8"

	"github.com/parquet-go/parquet-go"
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
	name    string
	parquet *parquet.File
	sums    []byte
	window  window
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

func (w *window) ReadAt(p []byte, at int64) (int, error) {
	bytes, err := w.fetch(at, at+int64(len(p)))
	return copy(p, bytes), err
}

// Open reads the footer of a file. get returns n of its bytes.
func Open(name string, size int64, get func(offset, n int64) ([]byte, error)) (*File, error) {
	f := &File{name: name, window: window{get: get}}
	tail, err := f.window.fetch(max(0, size-tailBytes), size)
	if err != nil {
		return nil, err
	}
	if size < 16 || footerSize(tail) > size-8 {
		return nil, f.damaged("it has no footer")
	}
	n := footerSize(tail)
	if tail, err = f.window.fetch(max(0, size-n-sumsBytes), size); err != nil {
		return nil, err
	}
	if f.sums = tail[:len(tail)-int(n)]; !f.intact(0, tail[len(f.sums):]) {
		return nil, f.damaged("its footer does not match its checksum")
	}
	if f.parquet, err = parquet.OpenFile(&f.window, size, parquet.SkipMagicBytes(true), parquet.SkipPageIndex(true), parquet.SkipBloomFilters(true)); err != nil {
		return nil, f.damaged(err.Error())
	}
	if footer, _ := f.parquet.Lookup(footerKey); json.Unmarshal([]byte(footer), &f.Footer) != nil {
		return nil, fmt.Errorf("the object %s has an unknown format; use a newer evtlog", name)
	}
	if _, prev, _ := ParseName(name); prev != f.Prev {
		return nil, f.damaged("it was written under another name")
	}
	return f, nil
}

func (f *File) damaged(why string) error {
	return fmt.Errorf("%w: the object %s is damaged: %s; put back a good copy, or delete it and run evtlog archive restore", archive.ErrCorrupt, f.name, why)
}

// intact compares bytes with a checksum: 0 is that of the footer, 1 that of the first row group.
func (f *File) intact(sum int, bytes []byte) bool {
	at := len(f.sums) - 4 - 4*sum
	return at >= 0 && crc32.ChecksumIEEE(bytes) == binary.BigEndian.Uint32(f.sums[at:])
}

// Verify fetches the row groups of a query with one request, and compares their checksums.
func (f *File) Verify(q Query) error {
	groups := f.parquet.Metadata().RowGroups
	var end int64
	for i, g := range slices.Backward(groups) {
		if !q.mayMatch(g) {
			continue
		}
		from := groups[slices.IndexFunc(groups, q.mayMatch)].FileOffset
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
	for i, g := range f.parquet.Metadata().RowGroups {
		if !q.mayMatch(g) {
			continue
		}
		for column, chunk := range f.parquet.RowGroups()[i].ColumnChunks() {
			if column == columnTime {
				continue
			}
			if buffers[column], err = appendValues(buffers[column][:0], chunk); err != nil {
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

// appendValues appends the values of a text column that are not null. Those of a page share memory.
func appendValues(values []string, chunk parquet.ColumnChunk) ([]string, error) {
	pages := chunk.Pages()
	defer pages.Close()
	for {
		page, err := pages.ReadPage()
		if errors.Is(err, io.EOF) {
			return values, nil
		}
		if err != nil {
			return nil, err
		}
		data := page.Data()
		bytes, offsets := data.ByteArray()
		text := string(bytes)
		for i := range page.NumValues() - page.NumNulls() {
			values = append(values, text[offsets[i]:offsets[i+1]])
		}
		parquet.Release(page)
	}
}
