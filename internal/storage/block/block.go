package block

import (
	"encoding/binary"
	"fmt"
	"iter"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/zstd"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

const (
	// MaxBytes is the largest commit that Cut makes of several appends. A larger commit holds
	// one record or one atomic append. A read of any record decompresses its whole commit.
	MaxBytes = 128 << 10
	// maxLoneBytes is the largest commit: a record of evtlog.MaxRecordBytes in
	// evtlog.MaxFields fields, with room for the lengths.
	maxLoneBytes = evtlog.MaxRecordBytes + 64<<10

	magic = "EVC"
	// The bits of the byte after the magic.
	formVersion = 1
	formPacked  = 2 // the records are one zstd frame
	formKeyed   = 4 // a record may have a key

	// fixedHeader is the size of the header without the stream.
	fixedHeader = len(magic) + 1 + 2 + 8 + 8 + 4
	// recordHeader is the length, the id and the flags of a record.
	recordHeader  = 4 + 8 + 1
	flagUnbranded = 1
)

// Block is an encoded run of records of one stream. It is immutable.
type Block struct {
	Stream evtlog.StreamName
	// Prev and Last are the watermark before and after the commit.
	Prev, Last evtid.ID
	// Count is the number of records.
	Count int
	// Data holds the encoded commit, header included.
	Data []byte

	form byte
	// keys is the result of Keys, if Cut has made the commit.
	keys []KeySpan
}

// Encode encodes records as commits of at most MaxBytes before compression, in order. It does not
// cut an atomic append. The same records always give the same commits, so an archive recognises a
// repeated append. Errors wrap archive.ErrRejected.
func Encode(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) ([]Block, error) {
	if err := CheckAppend(stream, prev, records); err != nil {
		return nil, err
	}
	parts := divide(stream, prev, records)
	commits := make([]Block, len(parts))
	inParallel(len(parts), coresToCut(len(records), len(parts)), func(i int) {
		before := prev
		if i > 0 {
			before = lastID(parts[i-1])
		}
		commits[i] = encode(stream, before, parts[i])
	})
	return commits, nil
}

// coresToCut returns how many cores may compress records into a number of commits. A fold reads its next
// records from Redis meanwhile. If they are small, that takes longer than the compression, so it keeps a core.
func coresToCut(records, commits int) int {
	const smallRecordBytes = 512
	cores := runtime.GOMAXPROCS(0)
	if records/commits > MaxBytes/smallRecordBytes {
		return max(cores-1, 1)
	}
	return cores
}

// inParallel calls work for 0 to n-1, on up to a number of cores. Compression is most of the time of a
// fold of large records, and decompression much of a read by key.
func inParallel(n, cores int, work func(i int)) {
	const maxWorkers = 4 // each needs two of the spare buffers
	workers := min(n, maxWorkers, cores)
	var next atomic.Int64
	run := func() {
		for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
			work(int(i))
		}
	}
	var others sync.WaitGroup
	for range workers - 1 {
		others.Go(run)
	}
	run()
	others.Wait()
}

func lastID(records []evtlog.Record) evtid.ID { return records[len(records)-1].ID }

// divide returns the records of each commit.
func divide(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (parts [][]evtlog.Record) {
	for len(records) > 0 {
		n, size := 0, fixedHeader+len(stream.String())
		for last := prev; n < len(records); last = records[n-1].ID {
			count, bytes := nextAppend(last, records[n:])
			if n > 0 && size+bytes > MaxBytes {
				break
			}
			n += count
			size += bytes
		}
		parts = append(parts, records[:n])
		prev = lastID(records[:n])
		records = records[n:]
	}
	return parts
}

// nextAppend returns the number and the encoded size of the first records that stay in one commit.
// The lengths of very many fields can make an atomic append too large for that.
func nextAppend(prev evtid.ID, records []evtlog.Record) (count, bytes int) {
	count = wire.AtomicLen(prev, records)
	for i := range count {
		bytes += recordSize(&records[i])
	}
	if fixedHeader+bytes > maxLoneBytes {
		return 1, recordSize(&records[0])
	}
	return count, bytes
}

func encode(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) Block {
	c := Block{Stream: stream, Prev: prev, Last: lastID(records), Count: len(records)}
	if slices.ContainsFunc(records, hasKey) {
		c.form = formKeyed
	}
	buf := getBuffer()
	defer buf.release()
	body := buf[:0]
	var keys keyList
	for i := range records {
		start := len(body)
		body = appendRecord(body, &records[i])
		if c.form == formKeyed {
			keys.add(records[i].ID, body[start:])
		}
	}
	c.keys = keys.spans
	return c.pack(body)
}

func hasKey(r evtlog.Record) bool { return r.Key() != "" }

// with returns the commit with new Data: its header and a copy of body.
func (c Block) with(body []byte) Block {
	c.Data = slices.Concat(c.appendHeader(nil), body)
	return c
}

func (c Block) appendHeader(dst []byte) []byte {
	name := c.Stream.String()
	dst = append(append(dst, magic...), c.form|formVersion)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(name)))
	dst = append(dst, name...)
	dst = binary.BigEndian.AppendUint64(dst, Word(c.Prev))
	dst = binary.BigEndian.AppendUint64(dst, Word(c.Last))
	return binary.BigEndian.AppendUint32(dst, uint32(c.Count))
}

// Parse reads the header of a commit. The Commit shares the memory of data. It
// does not inspect the records: bytes from another program need Check, too.
func Parse(data []byte) (Block, error) {
	if len(data) < fixedHeader || string(data[:len(magic)]) != magic {
		return Block{}, invalid("it does not begin with %q", magic)
	}
	form, rest := data[len(magic)], data[len(magic)+1:]
	if form&^(formPacked|formKeyed) != formVersion {
		return Block{}, invalid("it has the form %#x of another version", form)
	}
	name := int(binary.BigEndian.Uint16(rest))
	rest = rest[2:]
	if len(rest) < name+8+8+4 {
		return Block{}, invalid("it ends within its header")
	}
	c := Block{Stream: evtlog.StreamName(rest[:name]), Data: data, form: form &^ formVersion}
	rest = rest[name:]
	var prevOK, lastOK bool
	c.Prev, prevOK = ID(binary.BigEndian.Uint64(rest))
	c.Last, lastOK = ID(binary.BigEndian.Uint64(rest[8:]))
	c.Count = int(binary.BigEndian.Uint32(rest[16:]))
	if !prevOK || !lastOK || !c.Prev.Less(c.Last) || c.Count == 0 {
		return Block{}, invalid("its header holds numbers that no commit has")
	}
	return c, nil
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("commit: %w: %s", archive.ErrCorrupt, fmt.Sprintf(format, args...))
}

// Check reports whether the commit obeys every rule of Cut. An archive calls it
// for commits that another program sends. The error wraps archive.ErrCorrupt or
// archive.ErrRejected.
func (c Block) Check() error {
	if err := c.Stream.CheckInArchive(); err != nil {
		return fmt.Errorf("commit: %w: %w", archive.ErrRejected, err)
	}
	buf := getBuffer()
	defer buf.release()
	c, err := c.unpack(buf)
	if err != nil {
		return err
	}
	records, err := c.Records()
	if err != nil {
		return err
	}
	severalAppends := c.Count > wire.AtomicLen(c.Prev, records)
	if severalAppends && len(c.Data) > MaxBytes || len(c.Data) > maxLoneBytes+len(c.Stream) {
		return fmt.Errorf("commit: %w: it has %d bytes in %d records; cut it at %d", archive.ErrRejected, len(c.Data), c.Count, MaxBytes)
	}
	if c.form&formKeyed == 0 && slices.ContainsFunc(records, hasKey) {
		return invalid("its records have keys, and its header says that they have none")
	}
	return nil
}

func (c Block) headerSize() int { return fixedHeader + len(c.Stream) }

// Records decodes the records in ascending order. They carry evtlog.Archived and
// belong to the caller. Neighbours share memory, at most 16 KiB: copy a record
// that is kept for long. The error wraps archive.ErrCorrupt.
func (c Block) Records() ([]evtlog.Record, error) { return c.appendRecords(nil) }

func (c Block) appendRecords(records []evtlog.Record) ([]evtlog.Record, error) {
	buf := getBuffer()
	defer buf.release()
	c, err := c.unpack(buf)
	if err != nil {
		return nil, err
	}
	if c.Count > len(c.Data)/recordHeader {
		return nil, invalid("it has no room for %d records", c.Count)
	}
	records = slices.Grow(records, c.Count)
	for rest := c.Data[c.headerSize():]; len(rest) > 0; {
		size := groupSize(rest)
		if size == 0 {
			return nil, invalid("record %d does not fit it", len(records))
		}
		records, err = decodeGroup(records, string(rest[:size]))
		if err != nil {
			return nil, err
		}
		rest = rest[size:]
	}
	last := c.Prev
	for i := range records {
		if !last.Less(records[i].ID) {
			return nil, invalid("record %d is not above %q", i, last)
		}
		last = records[i].ID
	}
	if len(records) != c.Count || last != c.Last {
		return nil, invalid("its header does not match its records")
	}
	return records, nil
}

// Records decodes the commits of a read. With reverse the commits come newest
// first, and so do the records.
func Records(commits iter.Seq2[Block, error], reverse bool) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		var records []evtlog.Record
		for c, err := range commits {
			records = records[:0]
			if err == nil && c.Count > 0 {
				records, err = c.appendRecords(records)
			}
			if err != nil {
				yield(evtlog.Record{}, err)
				return
			}
			if reverse {
				slices.Reverse(records)
			}
			for _, r := range records {
				if !yield(r, nil) {
					return
				}
			}
		}
	}
}

// CheckAppend applies the rules that every archive's Append shares: a valid
// stream name and at least one record, ids in ascending order and above prev, and
// each record within evtlog.CheckSize. The error wraps archive.ErrRejected and names the
// record.
func CheckAppend(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) error {
	if err := stream.CheckInArchive(); err != nil {
		return fmt.Errorf("archive: %w: %w", archive.ErrRejected, err)
	}
	if len(records) == 0 {
		return fmt.Errorf("archive: append to %s: %w: it has no records", stream, archive.ErrRejected)
	}
	last := prev
	for i, r := range records {
		if !last.Less(r.ID) {
			return fmt.Errorf("archive: append to %s: %w: record %d (%s) is not above %q", stream, archive.ErrRejected, i, r.ID, last)
		}
		if err := evtlog.CheckSize(r.Fields); err != nil {
			return fmt.Errorf("archive: append to %s: %w: record %s: %w", stream, archive.ErrRejected, r.ID, err)
		}
		last = r.ID
	}
	return nil
}

// Data returns the bytes of each commit.
func Data(commits []Block) (data [][]byte) {
	for _, c := range commits {
		data = append(data, c.Data)
	}
	return data
}

// packFrom is the size from which the records of a commit are compressed.
const packFrom = 1 << 10

// buffer has room for the largest commit. Nothing is decompressed beyond it.
type buffer [maxLoneBytes + 4<<10]byte

// spare keeps a few buffers for good, and overflow the others. A sync.Pool alone would lose them at
// garbage collections, and under the race detector at random.
var (
	spare    = make(chan *buffer, 8)
	overflow = sync.Pool{New: func() any { return new(buffer) }}
)

func getBuffer() *buffer {
	select {
	case b := <-spare:
		return b
	default:
		return overflow.Get().(*buffer)
	}
}

func (b *buffer) release() {
	select {
	case spare <- b:
	default:
		overflow.Put(b)
	}
}

var (
	// The constructors fail only for invalid options.
	packer = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(MaxBytes))
		return e
	})
	unpacker = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(uint64(len(buffer{}))), zstd.WithDecodeAllCapLimit(true))
		return d
	})
)

// pack returns the commit with the encoded records, compressed if that saves space.
func (c Block) pack(body []byte) Block {
	if len(body) >= packFrom {
		buf := getBuffer()
		defer buf.release()
		if packed := packer().EncodeAll(body, buf[:0]); len(packed) < len(body) {
			c.form |= formPacked
			body = packed
		}
	}
	return c.with(body)
}

// unpack returns the commit without compression. It may share the memory of buf.
func (c Block) unpack(buf *buffer) (_ Block, err error) {
	if c.form&formPacked == 0 {
		return c, nil
	}
	if len(c.Data) > MaxBytes && c.Count > wire.MaxAtomicRecords || len(c.Data) > len(buf) {
		return c, invalid("it has %d bytes after compression", len(c.Data))
	}
	c.form &^= formPacked
	c.Data, err = unpacker().DecodeAll(c.Data[c.headerSize():], c.appendHeader(buf[:0]))
	if err != nil {
		return c, invalid("its records cannot be decompressed: %v", err)
	}
	return c, nil
}
