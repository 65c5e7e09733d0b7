package wire_test

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

const now, node = evtid.EpochMillis + 1000, 7

func plain(t *testing.T, m *evtid.Minter, n int) []evtlog.Record {
	t.Helper()
	records := make([]evtlog.Record, n)
	for i := range records {
		id, err := m.Mint(now, node)
		if err != nil {
			t.Fatal(err)
		}
		records[i].ID = id
	}
	return records
}

// The atomic append begins at the start of a millisecond, within it, and around its last ID.
func TestOnlyAnAtomicAppendIsKeptTogether(t *testing.T) {
	for _, before := range []int{0, 1, evtid.MaxSeq - 9, evtid.MaxSeq - 1, evtid.MaxSeq, evtid.MaxSeq + 1} {
		var m evtid.Minter
		records := plain(t, &m, before)
		atomic := make([]evtlog.Record, wire.MaxAtomicRecords)
		if err := wire.MintAtomic(&m, now, node, atomic); err != nil {
			t.Fatal(err)
		}
		records = append(records, atomic...)
		end := len(records)
		records = append(records, plain(t, &m, 1)...)
		for read, want := range map[int]int{before: before, before + 1: before, end - 1: before, end + 1: end + 1} {
			if got := wire.CompleteLen(evtid.ID{}, records[:read]); got != want {
				t.Errorf("after %d plain records: %d of %d records are whole, want %d", before, got, read, want)
			}
		}
	}
}

func TestRecordsBeyondTheSizeLimitAreNotKeptTogether(t *testing.T) {
	var m evtid.Minter
	records := make([]evtlog.Record, 2)
	if err := wire.MintAtomic(&m, now, node, records); err != nil {
		t.Fatal(err)
	}
	records = append(records, plain(t, &m, 1)...)
	half := []evtlog.Field{{Value: string(make([]byte, wire.MaxAtomicBytes/2))}}
	for i := range records {
		records[i].Fields = half
	}
	if n := wire.AtomicLen(evtid.ID{}, records); n != 2 {
		t.Errorf("%d records are kept together, want 2", n)
	}
}
