// Package wire marks an atomic append by its ids, so that an archive stores all of its records
// or none. The records in Redis have no other mark.
//
// The writer skips an id before the first record, and mints the ids of the append in a row. Plain
// appends begin each millisecond with the sequence 0, and skip no id. So a record with a higher
// sequence begins an atomic append if the id before it is unused. A rejected append also leaves an
// unused id, and the end has no mark. Both only keep more records together than is necessary.
package wire

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// The limits of an atomic append. MaxAtomicRecords limits the time for which it blocks the server.
// MaxBytes includes the field of an idempotency key.
const (
	MaxAtomicRecords = 500
	MaxAtomicBytes   = evtlog.MaxRecordBytes + MaxIdempotencyTagBytes
)

// MintAtomic sets the ids of the records of an atomic append. Its other arguments and its errors are those
// of [evtid.Minter.Mint].
func MintAtomic(m *evtid.Minter, now int64, node int, records []evtlog.Record) error {
	if len(records) > 1 {
		if err := skip(m, now, node); err != nil {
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

// skip leaves an id unused. The next id has the same millisecond.
func skip(m *evtid.Minter, now int64, node int) error {
	for {
		id, err := m.Mint(now, node)
		if err != nil || id.Seq() < evtid.MaxSeq {
			return err
		}
	}
}

// AtomicLen returns how many of the first records must stay together: at least one. prev is the id of the
// record before them.
func AtomicLen(prev evtid.ID, records []evtlog.Record) int {
	if !begins(prev, records[0].ID) {
		return 1
	}
	n, size := 1, evtlog.Size(records[0].Fields)
	for n < min(len(records), MaxAtomicRecords) && follows(records[n-1].ID, records[n].ID) {
		size += evtlog.Size(records[n].Fields)
		if size > MaxAtomicBytes {
			break
		}
		n++
	}
	return n
}

// CompleteLen returns how many of the records can be archived without the records that follow them. It
// is positive if they exceed a limit of an atomic append. prev is the id of the record before them.
func CompleteLen(prev evtid.ID, records []evtlog.Record) int {
	for start := 0; start < len(records); {
		end := start + AtomicLen(prev, records[start:])
		if end == len(records) && begins(prev, records[start].ID) {
			return start
		}
		prev, start = records[end-1].ID, end
	}
	return len(records)
}

func begins(prev, id evtid.ID) bool { return id.Seq() > 0 && prev != id.Prev() }

// follows reports whether a writer mints id directly after prev.
func follows(prev, id evtid.ID) bool {
	if prev.Seq() < evtid.MaxSeq {
		return id == prev.Next()
	}
	return id.Seq() == 0 && id.Node() == prev.Node() && id.UnixMilli() == prev.UnixMilli()+1
}
