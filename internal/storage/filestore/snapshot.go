package filestore

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// A snapshot is a sequence of rows: the number of the bucket from 1 u8, the lengths of key u16
// and value u32, key, value. Zeros follow up to its size, which raft must know in advance.
const (
	rowHeader = 1 + 2 + 4
	// momentBuckets is the number of the first buckets, which are read in one transaction. The index of keys
	// may be newer. In the other buckets only the sweep changes a row of an applied entry.
	momentBuckets = 2
)

// Snapshot reads the rows of a file up to its last applied entry. It uses short transactions,
// because during a long one every write makes the file grow. Nothing is swept until it is closed.
type Snapshot struct {
	io.ReadCloser
	Size  int64
	State State
	// Members is raft's configuration, and MembersAt its sequence.
	Members   []byte
	MembersAt uint64
}

// Snapshot begins a snapshot. Close it.
func (v *Store) Snapshot() (*Snapshot, error) {
	v.sweeper.pause.RLock()
	r, w := io.Pipe()
	s := &Snapshot{ReadCloser: r}
	var rows []byte
	err := v.view(func(tx *bbolt.Tx) (err error) {
		s.Size = tx.Size()
		s.State = decodeState(tableOf(tx, bucketState).Get(keyApplied))
		s.MembersAt, s.Members, err = v.membersOf(tx)
		if err != nil {
			return err
		}
		for i, name := range buckets[:momentBuckets] {
			c := tableOf(tx, name).Cursor()
			for k, b := c.First(); k != nil; k, b = c.Next() {
				rows = appendRow(rows, i, k, b)
			}
		}
		return nil
	})
	if err != nil {
		v.sweeper.pause.RUnlock()
		return nil, err
	}
	go func() {
		err := v.writeSnapshot(w, s, rows)
		if err == nil {
			v.sweeper.copied.Store(time.Now().UnixNano())
		}
		v.sweeper.pause.RUnlock()
		w.CloseWithError(err)
	}()
	return s, nil
}

func appendRow(dst []byte, bucket int, k, b []byte) []byte {
	dst = binary.BigEndian.AppendUint16(append(dst, byte(bucket+1)), uint16(len(k)))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(b)))
	return append(append(dst, k...), b...)
}

// writeSnapshot writes rows, the other buckets and the zeros.
func (v *Store) writeSnapshot(w io.Writer, s *Snapshot, rows []byte) (err error) {
	left := s.Size
	flush := func() error {
		left -= int64(len(rows))
		if left < 0 {
			return fmt.Errorf("archive file: %s: new keys have made the snapshot larger than its %d bytes", v.path, s.Size)
		}
		_, err := w.Write(rows)
		rows = rows[:0]
		return err
	}
	for i := momentBuckets; i < len(buckets) && err == nil; i++ {
		collect := func(k, b []byte) error {
			if sequenceOf(buckets[i], k, b) <= s.State.Sequence {
				rows = appendRow(rows, i, k, b)
			}
			return nil
		}
		if bytes.Equal(buckets[i], bucketKeys) {
			err = v.walkRuns(collect, flush)
		} else {
			err = v.walk(buckets[i], collect, flush)
		}
	}
	for zeros := make([]byte, chunkBytes); left > 0 && err == nil; {
		rows = zeros[:min(left, chunkBytes)]
		err = flush()
	}
	return err
}

// sequenceOf returns the entry that a row belongs to, or 0.
func sequenceOf(bucket, k, b []byte) uint64 {
	switch {
	case bytes.Equal(bucket, bucketKeys):
		return 0
	case bytes.Equal(bucket, bucketIndex):
		return binary.BigEndian.Uint64(b)
	}
	return binary.BigEndian.Uint64(k)
}

// Load makes a file of a snapshot, in place of any file at path. It does not read the zeros.
// Verify the volume before you trust it.
func Load(path string, snapshot io.Reader) (*Store, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("archive file: %w", err)
	}
	v, err := Open(path)
	if err != nil {
		return nil, err
	}
	v.db.AllocSize = 0 // the file gets no room in reserve
	if err := v.loadSnapshot(bufio.NewReader(snapshot)); err != nil {
		return nil, errors.Join(fmt.Errorf("archive file: load %s: %w", path, err), v.Close(), os.Remove(path))
	}
	return v, nil
}

// loadSnapshot stores the rows of a snapshot in an empty file, and then reads its state into memory.
func (v *Store) loadSnapshot(r io.Reader) error {
	for more := true; more; {
		err := v.update(func(tx *bbolt.Tx) (err error) {
			more, err = loadRows(tx, r)
			return err
		})
		if err != nil {
			return err
		}
	}
	return v.view(v.load)
}

func loadRows(tx *bbolt.Tx, r io.Reader) (more bool, err error) {
	for size := 0; size < maxTransaction; {
		var h [rowHeader]byte
		if _, err := io.ReadFull(r, h[:]); err != nil || h[0] == 0 {
			return false, err
		}
		key := int(binary.BigEndian.Uint16(h[1:]))
		value := binary.BigEndian.Uint32(h[3:])
		if int(h[0]) > len(buckets) || value > maxTransaction {
			return false, fmt.Errorf("%w: a row of the snapshot begins with %x", archive.ErrCorrupt, h)
		}
		row := make([]byte, key+int(value))
		if _, err := io.ReadFull(r, row); err != nil {
			return false, err
		}
		b := tableOf(tx, buckets[h[0]-1])
		b.fillPages()
		if err := b.Put(row[:key], row[key:]); err != nil {
			return false, err
		}
		size += len(row)
	}
	return true, nil
}

// Rename renames a closed file within its directory, durably.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return syncDir(filepath.Dir(to))
}

// The archive in the directory of a node, and the leader's snapshot while it arrives and once it is complete.
const (
	NodeFile = "archive.db"
	PartFile = NodeFile + ".part"
	NextFile = NodeFile + ".next"
)

// OpenNode opens the archive in the directory of a node. A complete snapshot replaces it first,
// and an incomplete one is deleted.
func OpenNode(dir string) (*Store, error) {
	path := filepath.Join(dir, NodeFile)
	if err := Rename(filepath.Join(dir, NextFile), path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("archive file: %w", err)
	}
	v, err := Open(path)
	if err == nil {
		_ = os.Remove(filepath.Join(dir, PartFile)) // it rarely exists
	}
	return v, err
}

// OpenNodeReadOnly opens the file that [OpenNode] would open, without changing the directory.
func OpenNodeReadOnly(dir string) (*Store, error) {
	v, err := OpenReadOnly(filepath.Join(dir, NextFile))
	if errors.Is(err, fs.ErrNotExist) {
		return OpenReadOnly(filepath.Join(dir, NodeFile))
	}
	return v, err
}

// Export turns a file into commits and drops, from which [Store.Import] builds another file. Unlike
// a [Snapshot], it has no byte of a record below a floor. Nothing is swept until it is closed.
type Export struct {
	// Omit selects the streams that Send leaves out. nil omits none.
	Omit func(evtlog.StreamName) bool

	v *Store
	// floors has the floor of each stream when the export began.
	floors map[evtlog.StreamName]archive.Floor
}

// Export begins an export. It includes the records that move to a bucket from now on. So the export
// and a later copy of the bucket have all records together. Close it.
func (v *Store) Export() (*Export, error) {
	v.sweeper.pause.RLock()
	e := &Export{v: v, floors: map[evtlog.StreamName]archive.Floor{}}
	streams, err := v.Streams()
	if err != nil {
		e.Close()
		return nil, err
	}
	for _, s := range streams {
		e.floors[s.Name] = s.Floor
	}
	return e, nil
}

// Deleted returns the id through which the records of a stream were deleted when the export began.
func (e *Export) Deleted(stream evtlog.StreamName) evtid.ID { return e.floors[stream].Deleted }

// Omits reports whether the export leaves out a stream.
func (e *Export) Omits(stream evtlog.StreamName) bool { return e.Omit != nil && e.Omit(stream) }

// Close lets the sweep continue. Call it once.
func (e *Export) Close() { e.v.sweeper.pause.RUnlock() }

// Send calls send with each commit and drop, up to the watermarks that the streams have now. The
// bytes are valid during the call.
func (e *Export) Send(send func(command []byte) error) error {
	streams, err := e.v.Streams()
	if err != nil {
		return err
	}
	for _, s := range streams {
		if e.Omits(s.Name) {
			continue
		}
		s.Floor.Dropped = evtid.Later(s.Floor.Deleted, e.floors[s.Name].Dropped)
		if err := e.sendStream(s, send); err != nil {
			return err
		}
	}
	return nil
}

// sendStream sends the floor of a stream, the keys below it, and then its commits and stored gaps in order.
func (e *Export) sendStream(s archive.Stream, send func([]byte) error) error {
	below := s.Floor
	below.Lost = slices.DeleteFunc(slices.Clone(below.Lost), func(gap archive.Span) bool { return below.Dropped.Less(gap.First) })
	if err := send(block.Drop{Stream: s.Name, Floor: below}.Encode()); err != nil {
		return err
	}
	if err := e.sendKeys(s, send); err != nil {
		return err
	}
	for r := (archive.Range{After: s.Floor.Dropped, To: s.Watermark}); r.After.Less(r.To); {
		part, end := tier.Clip(s.Name, s.Floor, r)
		if err := e.sendCommits(s.Name, part, send); err != nil {
			return err
		}
		gap := tier.AsGap(end)
		if gap == nil {
			return end
		}
		lost := archive.Floor{Lost: []archive.Span{{First: gap.After.Next(), Last: gap.To}}}
		if err := send(block.Drop{Stream: s.Name, Floor: lost}.Encode()); err != nil {
			return err
		}
		r.After = gap.To
	}
	return nil
}

// sendCommits sends the records of a range, also if the floor has passed them meanwhile.
func (e *Export) sendCommits(stream evtlog.StreamName, r archive.Range, send func([]byte) error) error {
	read := &chunk{part: r}
	for read.part.After.Less(r.To) {
		read.reset()
		err := e.v.view(func(tx *bbolt.Tx) error {
			damaged, err := e.v.commitReader(tx, stream).read(read.part, chunkBytes, read)
			if damaged != 0 {
				return e.v.corrupt(damaged, badChecksum)
			}
			return err
		})
		if err != nil {
			return err
		}
		for _, c := range read.commits {
			part, err := c.Select(r)
			if err != nil {
				return err
			}
			if err := send(part.Data); err != nil {
				return err
			}
			read.part.After = c.Last
		}
	}
	return nil
}

// sendKeys sends the keys of the records that are in the bucket. The commits bring the other keys.
func (e *Export) sendKeys(s archive.Stream, send func([]byte) error) error {
	for after, to := block.Word(s.Floor.Deleted), block.Word(s.Floor.Dropped); after < to; {
		var end uint64
		var places []place
		err := e.v.view(func(tx *bbolt.Tx) error {
			x := keyIndexOf(tx, s.Name)
			end = x.runFrom(after + 1).end
			places, _ = x.load(after, end)
			return nil
		})
		if err != nil || end == 0 {
			return err
		}
		var keys []block.KeySpan
		for _, p := range placesWithin(places, after, to) {
			keys = append(keys, block.KeySpan{Hash: p.hash, Span: p.span()})
		}
		for _, drop := range block.EncodeKeyDrops(s.Name, keys) {
			if err := send(drop); err != nil {
				return err
			}
		}
		after = end
	}
	return nil
}

// Import applies the next commands of an [Export]. Verify the volume before you trust it.
func (v *Store) Import(ctx context.Context, commands [][]byte) error {
	entries := make([]Entry, len(commands))
	for i, data := range commands {
		entries[i].Data = data
	}
	result, err := v.write(ctx, "the imported streams", entries...)
	if err != nil {
		return err
	}
	if !result.Accepted {
		return fmt.Errorf("archive file: import into %s: %w: a command does not continue its stream at %q", v.path, archive.ErrCorrupt, result.Watermark)
	}
	return nil
}
