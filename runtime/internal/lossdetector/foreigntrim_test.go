package lossdetector_test

import (
	"testing"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/runtime/internal/lossdetector"
)

// Between two checks, evtlog archives or trims the oldest records, and then another client trims
// further.
func TestDetectsForeignTrimAfterOldestRecordsBecameSafe(t *testing.T) {
	t.Parallel()
	for _, archived := range []bool{true, false} {
		w := newFixture(t)
		if !archived {
			w.detector = lossdetector.New(feed, w.log, nil, w.observe)
		}
		for _, r := range w.records[:10] {
			w.detector.Committed(r.ID)
		}
		w.check()
		after := evtid.ID{}
		if archived {
			w.archived(0, 3)
			w.publish(-1, 2)
			after = w.records[2].ID
		} else if _, err := w.log.TrimThrough(t.Context(), w.records[2].ID, evtid.ID{}); err != nil {
			t.Fatal(err)
		}
		w.server.Do("XTRIM", feed.Key(), "MAXLEN", "2")
		w.check()
		if len(w.lost) != 1 || w.lost[0].After != after || w.lost[0].To != w.upTo(-8) || w.lost[0].Uncertain == archived {
			t.Errorf("archived %t: reported %+v; want records 3 to 7", archived, w.lost)
		}
	}
}

// Without an archive, the first trim after a loss leaves a mark. The mark must not cover what that trim removes.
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

// Between two checks another program trims archived records and newer ones, and then the archiver passes the hole.
func TestDetectsForeignTrimBelowWatermark(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	for _, r := range w.records[:10] {
		w.detector.Committed(r.ID)
	}
	w.check()
	w.archived(0, 3)
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "2")
	w.archived(8, 10)
	w.publish(-1, 9)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[2].ID || w.lost[0].To != w.upTo(-8) || w.lost[0].Uncertain {
		t.Errorf("reported %+v; want records 3 to 7", w.lost)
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

// Between two checks, evtlog archives and trims both before and after another client's trim, so
// that Redis shows no trace of the gap.
func TestDetectsForeignTrimBetweenOwnTrims(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.detector = lossdetector.New(feed, w.log, w.arch, w.observe) // it reads the real trim mark
	w.archived(0, 10)
	w.publish(-1, 9)
	w.check()
	w.write(10, 30)
	for _, r := range w.records[10:30] {
		w.detector.Committed(r.ID)
	}
	archiveAndTrim := func(watermark, from, to int) {
		w.archived(from, to)
		w.detector.Archived(w.records[watermark].ID, w.records[from].ID)
		w.publish(watermark, to-1)
		last := w.records[to-1].ID
		if err := w.log.SaveCheckpoint(t.Context(), redislog.Checkpoint{Oldest: w.records[from].ID.Entry()}, last); err != nil {
			t.Fatal(err)
		}
		if result, err := w.log.TrimThrough(t.Context(), last, last); err != nil || result.Through != last {
			t.Fatal(result, err)
		}
	}
	archiveAndTrim(9, 10, 15)
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "10")
	archiveAndTrim(14, 20, 25)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[14].ID || w.lost[0].To != w.records[20].ID.Prev() {
		t.Errorf("reported %+v; want records 15 to 19", w.lost)
	}
}
