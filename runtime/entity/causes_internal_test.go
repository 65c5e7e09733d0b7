package entity

import (
	"context"
	"iter"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
)

func TestIDRangeIsBoundedAndExact(t *testing.T) {
	t.Parallel()
	const limit = 16
	all := []evtid.ID{evtid.ID{}.Next()}
	for i := range 60 {
		all = append(all, all[i].Next())
	}
	rapid.Check(t, func(t *rapid.T) {
		focus := rapid.SampledFrom(all).Draw(t, "focus")
		members := rapid.SliceOfN(rapid.SampledFrom(all), 30, 90).Draw(t, "members")
		r := idRange{To: evtid.Max}
		for _, id := range members {
			r.add(id, focus, limit)
		}
		if len(r.IDs) > limit || !r.covers(focus) {
			t.Fatalf("the range %v is too large, or excludes its focus", r)
		}
		for _, id := range all {
			if r.covers(id) && r.contains(id) != slices.Contains(members, id) {
				t.Fatalf("the range %v is wrong about %s", r, id)
			}
		}
	})
}

// scannedLog returns all its records for every read, and counts the reads.
type scannedLog struct {
	entitylog.Log
	records []evtlog.Record
	scans   int
}

func (l *scannedLog) Read(context.Context, string, evtlog.Window) iter.Seq2[evtlog.Record, error] {
	l.scans++
	return func(yield func(evtlog.Record, error) bool) {
		for _, r := range l.records {
			if !yield(r, nil) {
				return
			}
		}
	}
}

func TestConflictDoesNotRepeatScans(t *testing.T) {
	t.Parallel()
	log := &scannedLog{}
	h := &history[int, int]{Entities: &Entities[int, int]{log: log}, version: emptyVersion[int]()}
	store := func(c cause) {
		record := evtlog.Record{ID: h.last.Next(), Fields: []evtlog.Field{evtlog.F(entitylog.SeqField, "1"), c.field()}}
		log.records = append(log.records, record)
		h.include(record)
	}
	// The causes of the two calls are missing, and are too far apart for one scan.
	var calls []*call[int, int]
	c := cause{source: "shop/orders credit"}
	for range 2 {
		c.id = c.id.Next()
		calls = append(calls, &call[int, int]{cause: c})
		for range scannedCauses + 1 {
			c.id = c.id.Next()
			store(c)
		}
	}
	if err := h.markDuplicates(t.Context(), calls); err != nil {
		t.Fatal(err)
	}
	store(calls[0].cause) // the conflicting record of another process
	if err := h.markDuplicates(t.Context(), calls); err != nil {
		t.Fatal(err)
	}
	if log.scans != 2 || !calls[0].duplicate || calls[1].duplicate {
		t.Errorf("got %d scans and the duplicates %t, %t; want 2, true, false", log.scans, calls[0].duplicate, calls[1].duplicate)
	}
}

func TestScanForALateCauseDoesNotGrowWithTheKey(t *testing.T) {
	t.Parallel()
	const effects, late = 10_000, 2 * recentCauses
	for _, lead := range []int{0, 3600} { // the seconds by which the source's clock is ahead
		log := &keyLog{}
		h := &history[int, int]{Entities: &Entities[int, int]{log: log}, version: emptyVersion[int]()}
		causeAt := func(i int) cause { return cause{id: idAtSecond(i + lead), source: "shop/orders credit"} }
		for i := range effects {
			if i != effects-late {
				log.store(h, idAtSecond(i), causeAt(i).field())
			}
		}
		for i := effects - late; i >= 0; i -= 500 {
			found, err := h.hasEffect(t.Context(), causeAt(i))
			if want := i != effects-late; found != want || err != nil {
				t.Fatalf("with a lead of %d s, cause %d is found: %t, %v; want %t", lead, i, found, err, want)
			}
			if !found && log.read > 2*late {
				t.Errorf("with a lead of %d s, the scan has read %d records, want at most %d", lead, log.read, 2*late)
			}
		}
	}
}
