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
	// tailBytes is how much Open fetches from the end of a file. It is enough for the footer of a
	// full segment.
	tailBytes = 64 << 10
	// checksumsBytes is how much Open keeps of the bytes before the footer. It fits the checksums
	// of 255 row groups, and a full segment has about 32.
	checksumsBytes = 1024
	// maxFooterBytes leaves room for more than 10,000 stored gaps.
	maxFooterBytes = 1 << 20
)

// A Query selects the records with After < ID <= To. If Keys is not nil, a record's key must also
// be in Keys.
type Query struct {
	After, To evtid.ID
	Keys      map[string]bool
}

// Matches reports whether the query selects a record.
func (q Query) Matches(r evtlog.Record) bool {
	return q.After.Less(r.ID) && !q.To.Less(r.ID) && (q.Keys == nil || q.Keys[r.Key()])
}

// rowGroup holds the location and statistics of a Parquet row group.
type rowGroup struct {
	extent
	columns [columnCount]extent
	// The lowest and highest values of the columns ID and key.
	minID, maxID, minKey, maxKey string
}

// An extent is the byte range [from, to) of a file.
type extent struct{ from, to int64 }

func newRowGroup(g format.RowGroup) rowGroup {
	ids, keys := g.Columns[columnID].MetaData.Statistics, g.Columns[columnKey].MetaData.Statistics
	group := rowGroup{
		extent: extent{g.FileOffset, g.FileOffset + g.TotalCompressedSize},
		minID:  string(ids.MinValue), maxID: string(ids.MaxValue), minKey: string(keys.MinValue), maxKey: string(keys.MaxValue),
	}
	for i, c := range g.Columns {
		group.columns[i] = extent{c.MetaData.DataPageOffset, c.MetaData.DataPageOffset + c.MetaData.TotalCompressedSize}
	}
	return group
}

// mayMatch reports whether, judging by its statistics, a row group can contain a matching record.
func (q Query) mayMatch(g *rowGroup) bool {
	if g.maxID <= q.After.String() || g.minID > q.To.String() {
		return false
	}
	for key := range q.Keys {
		if g.minKey <= key && key <= g.maxKey || !utf8.ValidString(key) {
			return true
		}
	}
	return q.Keys == nil
}

// A File is an open segment. It holds the footer, and fetches row groups on demand. Errors caused
// by damage wrap [archive.ErrCorrupt]. A File is not safe for concurrent use; see [File.With].
type File struct {
	Footer
	name      string
	groups    []rowGroup
	checksums []byte
	window    window
}

// A window fetches byte ranges of a file, and caches the most recent range.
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

// Open reads and validates the footer of the segment with the given object name and size. get must
// return n bytes of the object, starting at offset.
func Open(name string, size int64, get func(offset, n int64) ([]byte, error)) (*File, error) {
	f := &File{name: name, window: window{get: get}}
	if size < 16 || size > maxBytes {
		return nil, f.damaged(fmt.Sprintf("invalid size of %d bytes", size))
	}
	tail, err := f.window.fetch(max(0, size-tailBytes), size)
	if err != nil {
		return nil, err
	}
	n := footerSize(tail)
	if n > min(size-8, maxFooterBytes) {
		return nil, f.damaged("missing footer")
	}
	tail, err = f.window.fetch(max(0, size-n-checksumsBytes), size)
	if err != nil {
		return nil, err
	}
	footer := tail[len(tail)-int(n):]
	f.checksums = slices.Clone(tail[:len(tail)-int(n)])
	if !f.matchesChecksum(0, footer) {
		return nil, f.damaged("checksum mismatch in the footer")
	}
	if err := f.decodeFooter(footer, size-n); err != nil {
		return nil, err
	}
	return f, nil
}

// decodeFooter decodes the Parquet footer, which starts at offset in the file, and the [Footer] in
// its metadata.
func (f *File) decodeFooter(footer []byte, offset int64) error {
	var meta format.FileMetaData
	if _, err := decodeThrift(footer, &meta); err != nil {
		return f.damaged(err.Error())
	}
	ours := slices.IndexFunc(meta.KeyValueMetadata, func(kv format.KeyValue) bool { return kv.Key == footerKey })
	if ours < 0 || json.Unmarshal([]byte(meta.KeyValueMetadata[ours].Value), &f.Footer) != nil {
		return fmt.Errorf("object %s has an unsupported format; upgrade evtlog", f.name)
	}
	if _, prev, _ := ParseName(f.name); prev != f.Prev {
		return f.damaged("the object was written under another name")
	}
	if f.Records < 0 || f.Records > maxRecordsSize/recordBytes {
		return f.damaged(fmt.Sprintf("invalid record count %d", f.Records))
	}
	if !hasValidOffsets(meta.RowGroups, offset) {
		return f.damaged("invalid offsets in the footer")
	}
	if !f.hasValidStripes() {
		return f.damaged("the stripes in the footer do not match the records")
	}
	f.groups = make([]rowGroup, len(meta.RowGroups))
	for i, g := range meta.RowGroups {
		f.groups[i] = newRowGroup(g)
	}
	return nil
}

// hasValidStripes reports whether the stripes are in ascending order and their counts add up to
// f.Records.
func (f Footer) hasValidStripes() bool {
	left := f.Records
	for i, s := range f.Stripes {
		if s.Records <= 0 || s.Records > left || !f.Stripe(i).After.Less(s.Last) {
			return false
		}
		left -= s.Records
	}
	return left == 0
}

// With returns a copy of f that fetches bytes with get, for use by another goroutine. The copy
// shares the parsed footer, but not the cached bytes.
func (f *File) With(get func(offset, n int64) ([]byte, error)) *File {
	return &File{Footer: f.Footer, name: f.name, groups: f.groups, checksums: f.checksums, window: window{get: get}}
}

// FooterBytes estimates the memory that f occupies without its cached bytes.
func (f *File) FooterBytes() int {
	n := 512 + len(f.name) + len(f.checksums) + 16*(len(f.Lost)+len(f.Stripes))
	for _, g := range f.groups {
		n += 256 + len(g.minID) + len(g.maxID) + len(g.minKey) + len(g.maxKey)
	}
	return n
}

// ReadBytes estimates the memory that [File.Read] needs for q.
func (f *File) ReadBytes(q Query) int { return len(f.groupsOf(q)) * groupBytes }

// groupsOf returns the indexes of the row groups that may contain records matching q.
func (f *File) groupsOf(q Query) (indexes []int) {
	for i := range f.groups {
		if q.mayMatch(&f.groups[i]) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// hasValidOffsets reports whether the row groups lie in order before the offset end, without
// overlapping, and each column lies within its row group.
func hasValidOffsets(groups []format.RowGroup, end int64) bool {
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
	return fmt.Errorf(`%w: object %s is damaged: %s; replace the object with an intact copy, or stop your programs and run "evtlog archive repair --yes" (add --from BACKUP if you have a backup)`, archive.ErrCorrupt, f.name, why)
}

// matchesChecksum verifies bytes against the checksum with the index sum. Index 0 belongs to the
// footer, and index i+1 to row group i.
func (f *File) matchesChecksum(sum int, bytes []byte) bool {
	at := len(f.checksums) - 4 - 4*sum
	return at >= 0 && crc32.ChecksumIEEE(bytes) == binary.BigEndian.Uint32(f.checksums[at:])
}

// Verify fetches the row groups of a query with one request, and compares their checksums.
func (f *File) Verify(q Query) error {
	indexes := f.groupsOf(q)
	if len(indexes) == 0 {
		return nil
	}
	from := f.groups[indexes[0]].from
	bytes, err := f.window.fetch(from, f.groups[indexes[len(indexes)-1]].to)
	if err != nil {
		return err
	}
	for _, i := range indexes {
		if g := f.groups[i]; !f.matchesChecksum(1+i, bytes[g.from-from:g.to-from]) {
			return f.damaged(fmt.Sprintf("checksum mismatch in row group %d", i))
		}
	}
	return nil
}

// Read returns the selected records in ascending order, with at most one request. The records of a
// band share their memory.
func (f *File) Read(q Query) (records []evtlog.Record, err error) {
	if err := f.Verify(q); err != nil {
		return nil, err
	}
	if q.Keys == nil {
		records = make([]evtlog.Record, 0, f.recordsOfStripesIn(q))
	}
	bands := bandReader{query: q, pages: pageReader{memory: maxBytes}}
	for _, i := range f.groupsOf(q) {
		group, err := f.chunksOf(i)
		if err != nil {
			return nil, err
		}
		records, err = bands.appendGroup(records, group)
		if err != nil {
			return nil, f.damaged(err.Error())
		}
	}
	sortByID(records)
	return records, nil
}

// sortByID sorts records by ID. It computes the permutation first and moves each record only once,
// because moving pointers is expensive while the garbage collector runs.
func sortByID(records []evtlog.Record) {
	ids := make([]uint64, len(records))
	for i, r := range records {
		ids[i] = r.ID.Snowflake()
	}
	if slices.IsSorted(ids) {
		return
	}
	// Position i receives the record at from[i]. Each iteration of the outer loop applies one cycle
	// of the permutation.
	from := ascendingOrder(ids)
	for start := range records {
		first, at := records[start], start
		for from[at] != start {
			next := from[at]
			records[at] = records[next]
			from[at] = at
			at = next
		}
		records[at] = first
		from[at] = at
	}
}

// ascendingOrder returns the permutation that sorts numbers. It uses a radix sort that skips the
// byte positions in which all numbers agree.
func ascendingOrder(numbers []uint64) []int {
	order, sorted := make([]int, len(numbers)), make([]int, len(numbers))
	var differing uint64
	for i, n := range numbers {
		order[i] = i
		differing |= n ^ numbers[0]
	}
	for shift := 0; shift < 64; shift += 8 {
		if byte(differing>>shift) == 0 {
			continue
		}
		var places [256 + 1]int // next output position for each byte value
		for _, n := range numbers {
			places[int(byte(n>>shift))+1]++
		}
		for b := range 256 {
			places[b+1] += places[b]
		}
		for _, i := range order {
			b := byte(numbers[i] >> shift)
			sorted[places[b]] = i
			places[b]++
		}
		order, sorted = sorted, order
	}
	return order
}

// recordsOfStripesIn counts the records of the stripes that lie entirely within the ID range of q.
func (f Footer) recordsOfStripesIn(q Query) (n int) {
	for i, s := range f.Stripes {
		if !f.Stripe(i).After.Less(q.After) && !q.To.Less(s.Last) {
			n += s.Records
		}
	}
	return n
}

// IDs returns the record IDs of a stripe in ascending order. It makes at most one request, and
// decodes only the ID column.
func (f *File) IDs(stripe int) ([]evtid.ID, error) {
	q := f.Stripe(stripe)
	if err := f.Verify(q); err != nil {
		return nil, err
	}
	ids := make([]evtid.ID, 0, f.Stripes[stripe].Records)
	pages := pageReader{memory: maxBytes}
	for _, i := range f.groupsOf(q) {
		group, err := f.chunksOf(i)
		if err != nil {
			return nil, err
		}
		texts, err := pages.appendValues(nil, group[columnID])
		if err != nil {
			return nil, f.damaged(err.Error())
		}
		for _, text := range texts {
			id, err := parseID(text)
			if err != nil {
				return nil, f.damaged(err.Error())
			}
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, evtid.ID.Compare)
	return ids, nil
}

// chunksOf returns the pages of a row group that has just been verified.
func (f *File) chunksOf(group int) (c chunks, err error) {
	for column, chunk := range f.groups[group].columns {
		c[column], err = f.window.fetch(chunk.from, chunk.to)
		if err != nil {
			return c, err
		}
	}
	return c, nil
}
