package lossdetector_test

import (
	"testing"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/lossdetector"
)

// Between two checks, evtlog trims a stream without an archive, and then another client trims further.
func TestDetectsForeignTrimAfterOwnTrim(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.detector = lossdetector.New(feed, w.log, nil, w.observe)
	w.check()
	if _, err := w.log.TrimThrough(t.Context(), w.records[2].ID, evtid.ID{}); err != nil {
		t.Fatal(err)
	}
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "2")
	w.check()
	if len(w.lost) != 1 || !w.lost[0].After.IsZero() || w.lost[0].To != w.upTo(-8) || !w.lost[0].Uncertain {
		t.Errorf("reported %+v; want at least records 3 to 7", w.lost)
	}
}

func TestATrimAfterAReportedLossIsNoLoss(t *testing.T) {
	t.Parallel()
	for _, lose := range [][]string{{"XTRIM", feed.Key(), "MAXLEN", "1"}, {"DEL", feed.Key()}} {
		w := newFixture(t)
		trim := func(through int) {
			if _, err := w.log.TrimThrough(t.Context(), w.records[through].ID, evtid.ID{}); err != nil {
				t.Fatal(err)
			}
		}
		w.detector = lossdetector.New(feed, w.log, nil, w.observe)
		trim(2)
		w.check()
		w.server.Do(lose...)
		w.write(10, 30)
		w.check()
		trim(20)
		w.check()
		if len(w.lost) != 1 || !w.lost[0].To.Less(w.records[10].ID) {
			t.Errorf("%s: reported %+v; want one loss, below record 10", lose[0], w.lost)
		}
	}
}

// After a wipe another writer appends a lower ID, and the first trim ends there. It hides only the oldest lost records.
func TestDetectsLossAboveFirstTrim(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.server.Do("FLUSHALL")
	w.detector = lossdetector.New(feed, w.log, nil, w.observe)
	w.check()
	for _, n := range []int{10, 12, 30} {
		w.detector.Committed(w.records[n].ID)
	}
	w.write(11, 12)
	w.write(13, 31)
	w.publish(-1, 20)
	if _, err := w.log.TrimThrough(t.Context(), w.records[11].ID, w.records[20].ID); err != nil {
		t.Fatal(err)
	}
	w.check()
	if len(w.lost) != 1 || w.lost[0].To != w.upTo(-13) {
		t.Errorf("reported %+v; want the records through 12", w.lost)
	}
}
