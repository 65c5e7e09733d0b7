package follow

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
)

func recordsOf(from, to uint64, value string) (records []evtlog.Record) {
	for n := from; n <= to; n++ {
		records = append(records, evtlog.Record{ID: nthID(n), Fields: []evtlog.Field{evtlog.F("v", value)}})
	}
	return records
}

func changed(v bufferView) bool {
	select {
	case <-v.changed:
		return true
	default:
		return false
	}
}

// The buffer starts after record 5 and contains records 6 to 9, so it can serve the cursors 5 to 9.
func TestBufferServesOnlyBufferedRange(t *testing.T) { synctest.Test(t, bufferCovers) }

func bufferCovers(t *testing.T) {
	s := newBuffer(new(bufferBudget))
	if v := s.viewAfter(nthID(5)); v.running || v.covered {
		t.Errorf("before it began: %+v", v)
	}
	s.reset(nthID(5))
	s.add(recordsOf(6, 9, "x"), new(staleness.Source).Token())
	for _, c := range []struct {
		cursor  uint64
		covered bool
		records int
	}{
		{cursor: 4},
		{cursor: 5, covered: true, records: 4},
		{cursor: 7, covered: true, records: 2},
		{cursor: 9, covered: true},
		{cursor: 10},
	} {
		v := s.viewAfter(nthID(c.cursor))
		if v.covered != c.covered || len(v.records) != c.records || v.top != nthID(9) {
			t.Errorf("above %d: covered %t, %d records, top %s", c.cursor, v.covered, len(v.records), v.top)
		}
	}
}

func TestBufferKnowsWhereAKeyHasNoRecords(t *testing.T) {
	s := newBuffer(new(bufferBudget))
	s.reset(nthID(5))
	child, leave := s.joinKey("ada")
	defer leave()
	s.add(recordsOf(6, 8, "x"), staleness.Token{})
	s.add([]evtlog.Record{{ID: nthID(9), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, "ada")}}}, staleness.Token{})
	if v := child.viewAfter(nthID(5)); v.covered || v.quietTo != nthID(9).Prev() {
		t.Errorf("below a stale record: %+v", v)
	}
	s.add(recordsOf(10, 12, "x"), staleness.Token{})
	s.reset(nthID(20))
	if v := child.viewAfter(nthID(9)); v.quietTo != nthID(12) {
		t.Errorf("after the key's last record: %+v", v)
	}
	if v := child.viewAfter(nthID(5)); !v.quietTo.IsZero() {
		t.Errorf("before the key's last record: %+v", v)
	}
}

func TestBufferNotifies(t *testing.T) {
	s := newBuffer(new(bufferBudget))
	for what, change := range map[string]func(){
		"begin": func() { s.reset(nthID(1)) },
		"add":   func() { s.add(recordsOf(2, 2, "x"), new(staleness.Source).Token()) },
		"fail":  func() { s.fail(errors.New("unavailable")) },
	} {
		v := s.viewAfter(nthID(1))
		if changed(v) {
			t.Errorf("%s: notified before", what)
		}
		change()
		if !changed(v) {
			t.Errorf("%s: not notified", what)
		}
	}
	if v := s.viewAfter(nthID(1)); v.err == nil {
		t.Error("the failure is forgotten")
	}
	s.resume()
	if s.viewAfter(nthID(1)).err != nil {
		t.Error("the failure is remembered")
	}
}

// The buffer evicts old records at its limits for count and size. Slices that followers already
// hold must stay intact, and a follower whose cursor was evicted must read the log instead.
func TestBufferEvictsOldRecords(t *testing.T) { synctest.Test(t, bufferForgets) }

func bufferForgets(t *testing.T) {
	for what, value := range map[string]string{"many": "x", "large": strings.Repeat("x", 64<<10)} {
		s := newBuffer(new(bufferBudget))
		s.reset(nthID(0))
		held := s.viewAfter(nthID(0))
		const records = bufferRecords + 1
		for n := uint64(1); n <= records; n++ {
			s.add(recordsOf(n, n, value), new(staleness.Source).Token())
			if n == 3 {
				held = s.viewAfter(nthID(0))
			}
			if len(s.records) > bufferRecords || s.bytes > bufferBytes || s.bytes != len(s.records)*(logreader.FieldBytes+1+len(value)) {
				t.Fatalf("%s: %d records, %d bytes", what, len(s.records), s.bytes)
			}
		}
		if s.viewAfter(nthID(0)).covered {
			t.Errorf("%s: nothing was forgotten", what)
		}
		if v := s.viewAfter(s.base); !v.covered || len(v.records) != len(s.records) || v.records[0].ID != s.base.Next() {
			t.Errorf("%s: above the base %s are %d of %d records", what, s.base, len(v.records), len(s.records))
		}
		if len(held.records) != 3 || held.records[0].ID != nthID(1) || held.records[2].ID != nthID(3) {
			t.Errorf("%s: a follower's records changed: %v", what, held.records)
		}
	}
}

func nthID(n uint64) (id evtid.ID) {
	for range n {
		id = id.Next()
	}
	return id
}
