package filestore

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// The bbolt buckets of an archive file, with the key → value layout of their rows. Integers are
// big-endian. Buckets are accessed through table, which appends a checksum to each value.
var (
	bucketLog       = []byte("log")    // sequence, part u16 → up to partBytes of an entry
	bucketIndex     = []byte("index")  // stream, 0, last ID of a block → row
	bucketChains    = []byte("chains") // sequence divisible by ChainInterval → chain up to it
	bucketFloors    = []byte("floors") // stream → floor, checksum
	bucketKeys      = []byte("places") // stream, 0, end of a run, hash and ID of the last posting → postings, checksum
	bucketKeyList   = []byte("names")  // stream, 0, record key → an ID at or below the key's last record, checksum
	bucketUnindexed = []byte("spent")  // sequence of an applied entry without a row in the index → nothing
	bucketState     = []byte("state")  // the keys below

	// buckets lists the buckets in the order in which a snapshot contains them.
	buckets = [][]byte{bucketState, bucketFloors, bucketKeys, bucketKeyList, bucketLog, bucketUnindexed, bucketChains, bucketIndex}

	keyLastCollected = []byte("cut") // highest sequence that was garbage-collected
	keyFormat        = []byte("format")
	keyApplied       = []byte("applied") // sequence, term, chain
	keyMembers       = []byte("members") // sequence, Raft's configuration, checksum
	keyCluster       = []byte("cluster") // id, checksum
	keyMember        = []byte("member")  // id, checksum
	keyLabel         = []byte("label")   // text, checksum
	keyWAL           = []byte("wal")     // salt, position; exists exactly while the file depends on a write-ahead log

	format = []byte("EVTVOL\x00\x09")
)

const (
	// ChainInterval is the number of entries between two stored checkpoints of [State.Chain].
	ChainInterval = 1024
	// partBytes is the maximum size of the parts into which a stored entry is split. Two parts fill
	// a bbolt page with little waste.
	partBytes = 16_000
	// entryHeader is the size of an entry's term, type and time.
	entryHeader = 8 + 1 + 8
	crcSize     = 4
	rowSize     = 8 + sha256.Size + 8 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Entry types, with the values of the corresponding Raft log types. TypeMembers is a change of the
// cluster configuration, and does not occur in a local archive.
const (
	TypeCommand uint8 = 0
	TypeMembers uint8 = 5
)

// An Entry is an element of the log. On a Raft node, Sequence is the Raft index.
type Entry struct {
	Sequence, Term uint64
	Type           uint8
	Time           time.Time
	// Data is a block or a drop if Type is TypeCommand.
	Data []byte

	// parsed is the block in Data, if this process encoded it. Reusing the block avoids
	// decompressing Data to find its keys.
	parsed *block.Block
	// skipKeys is true if the writer adds the keys of the block to the key index itself.
	skipKeys bool
}

// parseBlock returns the block in an entry for which isBlock is true.
func (e Entry) parseBlock() (block.Block, error) {
	if e.parsed != nil {
		return *e.parsed, nil
	}
	return block.Parse(e.Data)
}

func (e Entry) isBlock() bool { return e.Type == TypeCommand && !block.IsDrop(e.Data) }

// encode returns the stored bytes of the entry, which end in their CRC32C.
func (e Entry) encode() []byte {
	b := make([]byte, 0, entryHeader+len(e.Data)+crcSize)
	b = binary.BigEndian.AppendUint64(b, e.Term)
	b = append(b, e.Type)
	b = binary.BigEndian.AppendUint64(b, uint64(e.Time.UnixNano()))
	b = append(b, e.Data...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeEntry is the inverse of encode. The entry shares the memory of b. ok is
// false if the checksum does not match.
func decodeEntry(sequence uint64, b []byte) (e Entry, ok bool) {
	n := len(b) - crcSize
	if n < entryHeader || crc32.Checksum(b[:n], castagnoli) != binary.BigEndian.Uint32(b[n:]) {
		return Entry{}, false
	}
	return Entry{
		Sequence: sequence, Term: binary.BigEndian.Uint64(b), Type: b[8],
		Time: entryTime(b), Data: b[entryHeader:n],
	}, true
}

func entryTime(b []byte) time.Time { return time.Unix(0, int64(binary.BigEndian.Uint64(b[9:]))) }

func sequenceKey(sequence uint64) []byte { return binary.BigEndian.AppendUint64(nil, sequence) }

func partKey(sequence uint64, part int) []byte {
	return binary.BigEndian.AppendUint16(sequenceKey(sequence), uint16(part))
}

// indexPrefix returns the prefix of the index keys of a stream. It ends with a zero byte,
// which names never contain.
func indexPrefix(stream evtlog.StreamName) []byte { return append([]byte(stream), 0) }

func indexKey(stream evtlog.StreamName, id evtid.ID) []byte {
	return binary.BigEndian.AppendUint64(indexPrefix(stream), block.Word(id))
}

// An indexRow is the value of a row in the block index. It locates the block whose last ID is in
// the row's key.
type indexRow struct {
	sequence uint64
	hash     [sha256.Size]byte
	// totalRecords is the number of the stream's records up to and including this block.
	totalRecords uint64
	// count is the number of records in the block.
	count uint32
}

func (r indexRow) encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, rowSize), r.sequence)
	b = append(b, r.hash[:]...)
	b = binary.BigEndian.AppendUint64(b, r.totalRecords)
	return binary.BigEndian.AppendUint32(b, r.count)
}

func decodeRow(b []byte) (r indexRow, ok bool) {
	if len(b) != rowSize {
		return indexRow{}, false
	}
	r.sequence = binary.BigEndian.Uint64(b)
	copy(r.hash[:], b[8:])
	r.totalRecords = binary.BigEndian.Uint64(b[8+sha256.Size:])
	r.count = binary.BigEndian.Uint32(b[16+sha256.Size:])
	return r, true
}

// errIndex is returned if a row of the block index is malformed or contradicts the log.
const errIndex = damageError("an index row is damaged")

// decodeIndex decodes a row of the block index, and returns the block's last ID and the row's
// value. prefix is the stream's indexPrefix.
func decodeIndex(prefix, k, b []byte) (id evtid.ID, r indexRow, err error) {
	r, ok := decodeRow(b)
	if !ok || len(k) != len(prefix)+8 {
		return id, r, errIndex
	}
	id, ok = block.ID(binary.BigEndian.Uint64(k[len(prefix):]))
	if !ok {
		return id, r, errIndex
	}
	return id, r, nil
}

// State describes how far the log has been applied.
type State struct {
	// Sequence and Term are those of the last entry that was applied.
	Sequence, Term uint64
	// Chain is a running hash of all accepted blocks. Each block replaces it with SHA-256(Chain,
	// SHA-256(block)), so two archives with equal chains have accepted the same blocks.
	Chain [sha256.Size]byte
}

func (s State) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, s.Sequence)
	b = binary.BigEndian.AppendUint64(b, s.Term)
	return append(b, s.Chain[:]...)
}

func decodeState(b []byte) (s State) {
	if len(b) == 16+sha256.Size {
		s.Sequence, s.Term = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
		copy(s.Chain[:], b[16:])
	}
	return s
}

func nextChain(chain, hash [sha256.Size]byte) [sha256.Size]byte {
	return sha256.Sum256(append(chain[:], hash[:]...))
}

// withChecksum appends the CRC32C of a row's key and value to the value.
func withChecksum(key, value []byte) []byte {
	return binary.BigEndian.AppendUint32(value, crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value))
}

// stripChecksum is the inverse of withChecksum. It returns nil if the checksum does not match.
func stripChecksum(key, b []byte) []byte {
	n := len(b) - crcSize
	if n < 0 || crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, b[:n]) != binary.BigEndian.Uint32(b[n:]) {
		return nil
	}
	return b[:n]
}
