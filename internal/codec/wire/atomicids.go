package wire

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// The archive must store all the records of an atomic append or none, but Redis does not record which
// entries were written together. The writer therefore encodes that fact in the IDs: it skips one ID,
// and then gives the records consecutive IDs.
//
// Ordinary appends start each millisecond at sequence number 0 and skip nothing. A record with a
// nonzero sequence number therefore starts an atomic append if the preceding ID is unused. A rejected
// append also leaves an unused ID, and the end of an atomic append is not marked. Both ambiguities
// are harmless, because they only keep more records together than necessary.

const (
	// MaxAtomicRecords is the maximum number of records in an atomic append. It bounds the time for
	// which the append blocks Redis.
	MaxAtomicRecords = 500
	// MaxAtomicBytes is the maximum total size of an atomic append, including its idempotency tag.
	MaxAtomicBytes = evtlog.MaxRecordBytes + MaxIdempotencyTagBytes
)

// AtomicSize returns the size of an atomic append, which must not exceed [evtlog.MaxRecordBytes]. The
// archive stores the append in one block, which has extra room for the length prefixes of 20,000
// fields. Each further field therefore counts as two additional bytes.
func AtomicSize(records []evtlog.Record) int {
	const freeFields = 20_000
	size, fields := 0, 0
	for _, r := range records {
		size += evtlog.Size(r.Fields)
		fields += len(r.Fields)
	}
	return size + 2*max(0, fields-freeFields)
}

// MintAtomic assigns IDs to records in the pattern that marks them as one atomic append. See
// [evtid.Minter.Mint] for now, node and the errors.
func MintAtomic(m *evtid.Minter, now int64, node int, records []evtlog.Record) error {
	if len(records) > 1 {
		if err := skipID(m, now, node); err != nil {
			return err
		}
	}
	for i := range records {
		id, err := m.Mint(now, node)
		if err != nil {
			return err
		}
		records[i].ID = id
	}
	return nil
}

// skipID discards an ID. If that ID was the last of its millisecond, skipID discards another, so
// that the next ID has a nonzero sequence number.
func skipID(m *evtid.Minter, now int64, node int) error {
	for {
		id, err := m.Mint(now, node)
		if err != nil {
			return err
		}
		if id.Seq() < evtid.MaxSeq {
			return nil
		}
	}
}

// AtomicLen returns the number of leading records that may belong to one atomic append, and so must
// be archived together. The result is at least 1. records must not be empty, and prev is the ID of
// the record that precedes them.
func AtomicLen(prev evtid.ID, records []evtlog.Record) int {
	if !startsAtomic(prev, records[0].ID) {
		return 1
	}
	n, size := 1, evtlog.Size(records[0].Fields)
	for n < min(len(records), MaxAtomicRecords) && isConsecutive(records[n-1].ID, records[n].ID) {
		size += evtlog.Size(records[n].Fields)
		if size > MaxAtomicBytes {
			break
		}
		n++
	}
	return n
}

// CompleteLen returns the number of leading records that can be archived now. It excludes a
// trailing atomic append, which may continue in records that have not been read yet. The result is
// positive whenever records exceeds MaxAtomicRecords or MaxAtomicBytes. prev is the ID of the
// record that precedes records.
func CompleteLen(prev evtid.ID, records []evtlog.Record) int {
	for start := 0; start < len(records); {
		end := start + AtomicLen(prev, records[start:])
		if end == len(records) && startsAtomic(prev, records[start].ID) {
			return start
		}
		prev, start = records[end-1].ID, end
	}
	return len(records)
}

func startsAtomic(prev, id evtid.ID) bool { return id.Seq() > 0 && prev != id.Prev() }

// isConsecutive reports whether id is the same writer's next possible ID after prev.
func isConsecutive(prev, id evtid.ID) bool {
	if prev.Seq() < evtid.MaxSeq {
		return id == prev.Next()
	}
	return id.Seq() == 0 && id.Node() == prev.Node() && id.UnixMilli() == prev.UnixMilli()+1
}
