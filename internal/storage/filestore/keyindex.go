package filestore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// The index of keys divides the ids of a stream into runs. A run is named by the id word at which it
// ends, and begins after the run before it. It has all places between these two ids, sorted by hash and
// id, in rows. So a commit writes only at the end of the index, and a read seeks one row in each run.
//
// A run that came in a snapshot may also have places below its beginning. They do not count.

// runSizes has the numbers of places that shape the index. They are no part of the format.
type runSizes struct {
	// row is the size of a full row. The newest run takes new places until it has that many.
	row int
	// The newest runs that are each below small are merged once they reach it together. So are
	// those below large.
	small, large int
}

func defaultRunSizes() runSizes { return runSizes{row: 128, small: 2 << 10, large: 64 << 10} }

// lastRowHash stands in the key of a run's last row. It is above all hashes.
const lastRowHash block.KeyHash = 1 << block.HashBits

// rowSuffix is the size of a row's key after the stream: the end of its run, and the hash and the last
// id of its last place.
const rowSuffix = 3 * 8

func runEnd(k []byte) uint64 { return binary.BigEndian.Uint64(k[len(k)-rowSuffix:]) }

func highestHash(k []byte) block.KeyHash {
	return block.KeyHash(binary.BigEndian.Uint64(k[len(k)-16:]))
}

// run describes one run. The zero run stands for none.
type run struct {
	end uint64
	// size is the number of its places.
	size int
}

// keyIndex is the index of one stream's keys within a transaction. Like a table, it panics at damage.
type keyIndex struct {
	rows   table
	cursor *cursor
	prefix []byte
}

func keyIndexOf(tx *bbolt.Tx, stream evtlog.StreamName) keyIndex {
	rows := tableOf(tx, bucketKeys)
	return keyIndex{rows: rows, cursor: rows.Cursor(), prefix: indexPrefix(stream)}
}

func (x keyIndex) key(end uint64, hash block.KeyHash, last uint64) []byte {
	k := append(make([]byte, 0, len(x.prefix)+rowSuffix), x.prefix...)
	k = binary.BigEndian.AppendUint64(k, end)
	k = binary.BigEndian.AppendUint64(k, uint64(hash))
	return binary.BigEndian.AppendUint64(k, last)
}

// parse returns the run of a row and its encoded places, or the zero run if the row is not of this stream.
func (x keyIndex) parse(k, b []byte) (_ run, encoded []byte) {
	if !bytes.HasPrefix(k, x.prefix) {
		return run{}, nil
	}
	in := numbers{rest: checked(k, b)}
	size := in.uvarint()
	if in.failed || len(k) != len(x.prefix)+rowSuffix {
		x.rows.fail(k)
	}
	return run{end: runEnd(k), size: int(size)}, in.rest
}

// decode appends the places with low <= hash <= high of a row, which must be of the run that ends at end.
func (x keyIndex) decode(dst []place, end uint64, k, b []byte, low, high block.KeyHash) []place {
	r, encoded := x.parse(k, b)
	dst, ok := decodePlaces(dst, end, encoded, low, high)
	if !ok || r.end != end {
		x.rows.fail(k)
	}
	return dst
}

// runFrom returns the first run that ends at or above id.
func (x keyIndex) runFrom(id uint64) run {
	r, _ := x.parse(x.cursor.Seek(x.key(id, 0, 0)))
	return r
}

// runBelow returns the last run that ends below id.
func (x keyIndex) runBelow(id uint64) run {
	r, _ := x.parse(x.cursor.Below(x.key(id, 0, 0)))
	return r
}

// spans returns the spans of r.Key within r, in the direction of r. r.To must be set.
func (x keyIndex) spans(r archive.Range) iter.Seq[archive.Span] {
	return func(yield func(archive.Span) bool) {
		search := x.forward
		if r.Reverse {
			search = x.backward
		}
		for p := range search(block.HashKey(r.Key), block.Word(r.After), block.Word(r.To)) {
			if !yield(p.span()) {
				return
			}
		}
	}
}

// firstSpans returns the first of spans, up to limit.
func (x keyIndex) firstSpans(r archive.Range, limit int) (spans []archive.Span) {
	for s := range x.spans(r) {
		spans = append(spans, s)
		if len(spans) == limit {
			break
		}
	}
	return spans
}

// forward returns the places of a hash with after < id <= to, oldest first.
func (x keyIndex) forward(hash block.KeyHash, after, to uint64) iter.Seq[place] {
	return func(yield func(place) bool) {
		var places []place
		for after < to {
			end := x.runFrom(after + 1).end
			if end == 0 {
				return
			}
			for k, b := x.cursor.Seek(x.key(end, hash, after+1)); ; k, b = x.cursor.Next() {
				places = x.decode(places[:0], end, k, b, hash, hash)
				for _, p := range places {
					part, ok := p.within(after, to)
					if p.first > to || ok && !yield(part) {
						return
					}
				}
				if highestHash(k) != hash {
					break
				}
			}
			after = end
		}
	}
}

// backward is forward with the newest place first.
func (x keyIndex) backward(hash block.KeyHash, after, to uint64) iter.Seq[place] {
	return func(yield func(place) bool) {
		var places []place
		end := x.runFrom(to).end
		if end == 0 {
			end = x.runBelow(to).end
		}
		for after < min(end, to) {
			begin := max(after, x.runBelow(end).end)
			for k, b := x.cursor.Seek(x.key(end, hash, to)); ; {
				places = x.decode(places[:0], end, k, b, hash, hash)
				for _, p := range slices.Backward(places) {
					if part, ok := p.within(begin, to); ok && !yield(part) {
						return
					}
				}
				k, b = x.cursor.Below(k)
				if bytes.Compare(k, x.key(end, hash, begin+1)) < 0 {
					break
				}
			}
			end = begin
		}
	}
}

// load returns the places above after of the run that ends at end, and the keys of its rows.
func (x keyIndex) load(after, end uint64) (places []place, keys [][]byte) {
	for k, b := x.cursor.Seek(x.key(end, 0, 0)); bytes.HasPrefix(k, x.prefix) && runEnd(k) == end; k, b = x.cursor.Next() {
		places = x.decode(places, end, k, b, 0, lastRowHash)
		keys = append(keys, bytes.Clone(k))
	}
	return placesWithin(places, after, end), keys
}

// add adds places, in any order. It is safe to repeat: a snapshot may have the places of entries that
// its receiver applies later.
func (x keyIndex) add(places []place, sizes runSizes) error {
	x.rows.fillPages()
	newest := x.runBelow(math.MaxUint64)
	if err := x.insert(placesWithin(places, 0, newest.end), sizes); err != nil {
		return err
	}
	return x.extend(placesWithin(places, newest.end, math.MaxUint64), sizes)
}

// extend adds places that lie above all runs.
func (x keyIndex) extend(places []place, sizes runSizes) error {
	if len(places) == 0 {
		return nil
	}
	end := slices.Max(lastIDs(places))
	for _, r := range x.runsToMerge(len(places), sizes) {
		older, err := x.remove(r.end)
		if err != nil {
			return err
		}
		places = append(places, older...)
	}
	return x.write(end, places, sizes)
}

// runsToMerge returns the runs that become one with some new places, newest first.
func (x keyIndex) runsToMerge(added int, sizes runSizes) []run {
	newest := x.runBelow(math.MaxUint64)
	var merged []run
	mergedSize := added
	if newest.end != 0 && newest.size < sizes.row {
		merged = []run{newest}
		mergedSize += newest.size
	}
	if mergedSize < sizes.row {
		return merged
	}
	var runs []run
	next := newest
	total := added
	for _, limit := range []int{sizes.small, sizes.large} {
		for ; next.end != 0 && next.size < limit; next = x.runBelow(next.end) {
			runs = append(runs, next)
			total += next.size
		}
		if total < limit {
			break
		}
		merged = runs
	}
	return merged
}

// insert adds places to the runs that exist. Only a restore brings such places that are new.
func (x keyIndex) insert(places []place, sizes runSizes) error {
	places = slices.DeleteFunc(places, x.has)
	for len(places) > 0 {
		lowest := places[0].first
		for _, p := range places {
			lowest = min(lowest, p.first)
		}
		end := x.runFrom(lowest).end
		all, err := x.remove(end)
		if err != nil {
			return err
		}
		all = append(all, placesWithin(places, 0, end)...)
		if err := x.writeDivided(end, all, sizes); err != nil {
			return err
		}
		places = placesWithin(places, end, math.MaxUint64)
	}
	return nil
}

// has reports whether one place of the index has all ids of p.
func (x keyIndex) has(p place) bool {
	for found := range x.forward(p.hash, p.first-1, p.last) {
		return found == p
	}
	return false
}

// remove deletes the run that ends at end, and returns its places.
func (x keyIndex) remove(end uint64) ([]place, error) {
	places, keys := x.load(x.runBelow(end).end, end)
	for _, k := range keys {
		if err := x.rows.Delete(k); err != nil {
			return nil, err
		}
	}
	return places, nil
}

// writeDivided is write, but makes two runs of places that are too many for one.
func (x keyIndex) writeDivided(end uint64, places []place, sizes runSizes) error {
	if len(places) <= 2*sizes.large {
		return x.write(end, places, sizes)
	}
	ids := lastIDs(places)
	slices.Sort(ids)
	middle := ids[len(ids)/2]
	if middle == end {
		return x.write(end, places, sizes)
	}
	if err := x.write(middle, placesWithin(places, 0, middle), sizes); err != nil {
		return err
	}
	return x.write(end, placesWithin(places, middle, end), sizes)
}

// write writes a new run.
func (x keyIndex) write(end uint64, places []place, sizes runSizes) error {
	places = sortPlaces(places)
	size := uint64(len(places))
	put := func(k []byte, row []place) error {
		return x.rows.Put(k, withChecksum(k, appendPlaces(binary.AppendUvarint(nil, size), end, row)))
	}
	for ; len(places) > sizes.row; places = places[sizes.row:] {
		last := places[sizes.row-1]
		if err := put(x.key(end, last.hash, last.last), places[:sizes.row]); err != nil {
			return err
		}
	}
	return put(x.key(end, lastRowHash, 0), places)
}

// walkRuns is walk for the index of keys of all streams. It reads each run in one transaction, and
// continues with the first run that then ends above it. So it misses no place while runs are merged
// or divided.
func (v *Store) walkRuns(visit func(k, b []byte) error, after func() error) error {
	for next := []byte{}; next != nil; {
		err := v.view(func(tx *bbolt.Tx) (err error) {
			next, err = visitRun(tableOf(tx, bucketKeys).Cursor(), next, visit)
			return err
		})
		if err != nil {
			return err
		}
		if err := after(); err != nil {
			return err
		}
	}
	return nil
}

// visitRun visits the rows of the first run at or above a key. It returns the key at which to
// continue, or nil if it has found no run.
func visitRun(c *cursor, from []byte, visit func(k, b []byte) error) (next []byte, err error) {
	k, b := c.Seek(from)
	if k == nil {
		return nil, nil
	}
	stream, name := k[:len(k)-rowSuffix], k[:len(k)-16]
	for ; bytes.HasPrefix(k, name); k, b = c.Next() {
		if err := visit(k, b); err != nil {
			return nil, err
		}
	}
	if !bytes.HasPrefix(k, stream) {
		// Each commit renames the newest run, so a slow reader would never leave the stream.
		name = stream
	}
	return append(bytes.Clone(name), 0xff), nil
}

// place is one element of the index of keys: a key has records from first to last, which are id words.
type place struct {
	hash        block.KeyHash
	first, last uint64
}

func placesOf(keys []block.KeySpan) []place {
	places := make([]place, len(keys))
	for i, k := range keys {
		places[i] = place{k.Hash, block.Word(k.First), block.Word(k.Last)}
	}
	return places
}

func (p place) span() (s archive.Span) {
	s.First, _ = block.ID(p.first)
	s.Last, _ = block.ID(p.last)
	return s
}

// within returns the part of p with after < id <= to. ok is false if it is empty.
func (p place) within(after, to uint64) (_ place, ok bool) {
	p.first, p.last = max(p.first, after+1), min(p.last, to)
	return p, p.first <= p.last
}

// placesWithin returns a copy of the parts of places with after < id <= to.
func placesWithin(places []place, after, to uint64) (parts []place) {
	for _, p := range places {
		if part, ok := p.within(after, to); ok {
			parts = append(parts, part)
		}
	}
	return parts
}

// sortPlaces sorts places by hash and id, and joins those of one key that overlap. It works in place.
func sortPlaces(places []place) []place {
	slices.SortFunc(places, func(a, b place) int {
		if a.hash != b.hash {
			return cmp.Compare(a.hash, b.hash)
		}
		return cmp.Compare(a.first, b.first)
	})
	joined := places[:0]
	for _, p := range places {
		if n := len(joined) - 1; n >= 0 && joined[n].hash == p.hash && p.first <= joined[n].last {
			joined[n].last = max(joined[n].last, p.last)
		} else {
			joined = append(joined, p)
		}
	}
	return joined
}

// lastIDs returns the last id of each place.
func lastIDs(places []place) []uint64 {
	ids := make([]uint64, len(places))
	for i, p := range places {
		ids[i] = p.last
	}
	return ids
}

// The milliseconds of an id word are above its tail.
const (
	tailBits = 22
	tailMask = 1<<tailBits - 1
)

// appendPlaces encodes sorted places of the run that ends at end, each as its difference from the one before.
func appendPlaces(dst []byte, end uint64, places []place) []byte {
	prev := place{first: end}
	for _, p := range places {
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

// decodePlaces is the inverse of appendPlaces, for the places with low <= hash <= high. It
// appends them to dst. ok is false if b ends within a place.
func decodePlaces(dst []place, end uint64, b []byte, low, high block.KeyHash) (_ []place, ok bool) {
	in := numbers{rest: b}
	for p := (place{first: end}); len(in.rest) > 0; {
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

// numbers reads numbers of variable length. After an invalid one, rest is empty and failed is true.
type numbers struct {
	rest   []byte
	failed bool
}

func (in *numbers) uvarint() uint64 {
	v, size := binary.Uvarint(in.rest)
	in.skip(size)
	return v
}

func (in *numbers) varint() int64 {
	v, size := binary.Varint(in.rest)
	in.skip(size)
	return v
}

func (in *numbers) skip(size int) {
	if size <= 0 {
		in.rest, in.failed = nil, true
		return
	}
	in.rest = in.rest[size:]
}
