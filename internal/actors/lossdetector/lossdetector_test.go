package lossdetector_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/lossdetector"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/notice"
)

const feed evtlog.StreamName = "cm/feed"

// fixture contains a stream that initially stores records 0 to 9, its archive, and the reported
// losses.
type fixture struct {
	t        *testing.T
	server   *redistest.Server
	arch     *archivetest.Memory
	log      *redislog.Log
	detector *lossdetector.Detector
	lost     []notice.Lost
	records  []evtlog.Record
	trimmed  evtid.ID
	// failovers is how often failover was called.
	failovers int64
}

// stubbedLog lets a test control the results of Trimmed and Restarts.
type stubbedLog struct {
	*redislog.Log
	w *fixture
}

func (s stubbedLog) Trimmed(context.Context) (evtid.ID, error) { return s.w.trimmed, nil }

func newFixture(t *testing.T) *fixture {
	w := &fixture{t: t, server: redistest.Start(t), arch: archivetest.NewMemory()}
	client, err := redislog.Open(t.Context(), redislog.Config{URL: w.server.URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	w.log = client.Log(feed)
	w.detector = lossdetector.New(feed, stubbedLog{w.log, w}, w.arch, w.observe)
	var minter evtid.Minter
	for range 50 {
		id, err := minter.Mint(time.Now().UnixMilli(), 1)
		if err != nil {
			t.Fatal(err)
		}
		w.records = append(w.records, evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("k", "v")}})
	}
	w.write(0, 10)
	w.check()
	return w
}

func (w *fixture) observe(e notice.Notice) { w.lost = append(w.lost, e.(notice.Lost)) }

func (w *fixture) write(from, to int) {
	for _, r := range w.records[from:to] {
		w.server.Do("XADD", feed.Key(), r.ID.Entry(), "id", r.ID.String(), "k", "v")
	}
}

// Restarts counts the calls of failover.
func (s stubbedLog) Restarts() int64 { return s.Log.Restarts() + s.w.failovers }

// failover simulates a failover by closing all connections and incrementing Restarts.
func (w *fixture) failover() {
	w.failovers++
	w.server.Do("CLIENT", "KILL", "TYPE", "normal")
}

func (w *fixture) archived(from, to int) {
	prev, err := w.arch.Watermark(w.t.Context(), feed)
	if err == nil {
		_, err = w.arch.Append(w.t.Context(), feed, prev, w.records[from:to])
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

// publish advances the published watermark from record prev (-1 for none) to record to. Like an
// archiver, it first recovers the stream if necessary.
func (w *fixture) publish(prev, to int) {
	w.t.Helper()
	if err := w.log.PublishWatermark(w.t.Context(), w.recover(prev), w.records[to].ID); err != nil {
		w.t.Fatal(err)
	}
}

// recover makes the stream agree with an archive that ends at the given record.
func (w *fixture) recover(watermark int) redislog.State {
	w.t.Helper()
	arch := archivetest.NewMemory()
	if watermark >= 0 {
		if _, err := arch.Append(w.t.Context(), feed, evtid.ID{}, w.records[:watermark+1]); err != nil {
			w.t.Fatal(err)
		}
	}
	state, err := recoverytest.New(w.log, arch, nil).Sync(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	return state
}

// check runs two checks, because the first check may postpone its report.
func (w *fixture) check() {
	w.t.Helper()
	for range 2 {
		if err := w.detector.Check(w.t.Context()); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w *fixture) idOr0(n int) evtid.ID {
	if n < 0 {
		return evtid.ID{}
	}
	return w.records[n].ID
}

func (w *fixture) upTo(n int) evtid.ID {
	if n < 0 {
		return w.records[-n].ID.Prev()
	}
	return w.records[n].ID
}

func TestCheck(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		happen func(w *fixture)
		// after and to are the record numbers that bound the expected loss. If to is 0, no loss is
		// expected. A negative to means the ID just below record -to.
		after, to int
	}{
		{name: "nothing", happen: func(*fixture) {}},
		{name: "appends", happen: func(w *fixture) { w.write(10, 12) }},
		{name: "a trim", happen: func(w *fixture) {
			w.archived(0, 8)
			w.server.Do("XTRIM", feed.Key(), "MAXLEN", "2")
			w.trimmed = w.records[7].ID
		}},
		{name: "a trim past all that was known", happen: func(w *fixture) {
			w.write(10, 20)
			w.archived(0, 15)
			w.server.Do("XTRIM", feed.Key(), "MAXLEN", "5")
			w.trimmed = w.records[14].ID
		}},
		{name: "the tail is gone", after: 4, to: 9, happen: func(w *fixture) { w.server.Do("DEL", feed.Key()); w.write(0, 5) }},
		{name: "the tail is gone, and others append", after: 4, to: -11, happen: func(w *fixture) {
			w.server.Do("DEL", feed.Key())
			w.write(0, 5)
			w.write(11, 13)
		}},
		{name: "deleted, part of it was archived", after: 6, to: 9, happen: func(w *fixture) { w.archived(0, 7); w.server.Do("FLUSHALL") }},
		{name: "deleted, all of it was archived", happen: func(w *fixture) { w.archived(0, 10); w.server.Do("FLUSHALL"); w.write(10, 12) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t)
			tt.happen(w)
			for range 3 {
				w.check()
			}
			switch {
			case tt.to == 0 && len(w.lost) > 0:
				t.Errorf("reported %+v", w.lost)
			case tt.to == 0:
			case len(w.lost) != 1 || w.lost[0].After != w.records[tt.after].ID || w.lost[0].To != w.upTo(tt.to):
				t.Errorf("reported %+v; want one loss, (%s, %s]", w.lost, w.records[tt.after].ID, w.upTo(tt.to))
			}
		})
	}
}

func TestDetectsLossOfRecordsThatNoCheckSaw(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.write(10, 15)
	w.server.Do("DEL", feed.Key())
	w.write(0, 12)
	w.detector.Committed(w.records[14].ID)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[11].ID || w.lost[0].To != w.records[14].ID {
		t.Errorf("reported %+v", w.lost)
	}
}

// Newer records are archived before the check, so only a read of the archive reveals the loss.
func TestDetectsLossBelowWatermark(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.archived(0, 9)
	w.server.Do("DEL", feed.Key())
	w.write(10, 15)
	w.archived(10, 14)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[8].ID || w.lost[0].To != w.records[10].ID.Prev() {
		t.Errorf("reported %+v", w.lost)
	}
}

// The stream is deleted and written again between two checks, and the archive has newer records.
func TestDetectsLossBetweenChecks(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.archived(0, 10)
	for _, r := range w.records[10:15] {
		w.detector.Committed(r.ID)
	}
	w.server.Do("DEL", feed.Key())
	w.write(15, 20)
	w.detector.Committed(w.records[19].ID)
	w.archived(15, 18)
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "2")
	w.trimmed = w.records[17].ID
	for range 3 {
		w.check()
	}
	if len(w.lost) != 1 || w.lost[0].After != w.records[9].ID || w.lost[0].To != w.records[15].ID.Prev() {
		t.Errorf("reported %+v", w.lost)
	}
}

// The stream is deleted while another process appends: its next record has an older ID than
// the one that was lost.
func TestDetectsLossFollowedByLowerID(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.write(11, 12)
	w.detector.Committed(w.records[11].ID)
	w.server.Do("DEL", feed.Key())
	w.archived(0, 10)
	w.write(10, 11)
	w.write(12, 14)
	w.detector.Committed(w.records[13].ID)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[10].ID || w.lost[0].To != w.records[12].ID.Prev() {
		t.Errorf("reported %+v; want record 11", w.lost)
	}
}

// After a failover, the oldest and the newest committed records exist, but records between them are
// lost.
func TestDetectsLossBetweenSurvivingRecords(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	for _, r := range w.records[10:14] {
		w.detector.Committed(r.ID)
	}
	w.failover()
	w.write(10, 12) // 12 and 13 are lost
	w.write(15, 18)
	w.detector.Committed(w.records[16].ID)
	for range 3 {
		_ = w.detector.Check(t.Context()) // the first finds its connection closed
	}
	if len(w.lost) != 1 || w.lost[0].After != w.records[11].ID || w.lost[0].To != w.records[15].ID.Prev() {
		t.Errorf("reported %+v; want records 12 to 14", w.lost)
	}
}

// One flush is lost, and many newer ones were archived and trimmed before the check.
func TestDetectsLossAmongArchivedRecords(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.write(10, 31)
	w.archived(0, 31)
	w.check()
	w.server.Do("DEL", feed.Key()) // with record 31
	w.write(32, 50)
	for _, r := range w.records[31:50] {
		w.detector.Committed(r.ID)
	}
	w.archived(32, 49)
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "1")
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[30].ID || w.lost[0].To != w.records[32].ID.Prev() {
		t.Errorf("reported %+v; want record 31", w.lost)
	}
}

// An append is under way while the newest records are lost. It gets an ID among theirs.
func TestReportExcludesAppendInFlight(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.server.Do("DEL", feed.Key())
	w.write(0, 5)
	if err := w.detector.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.write(7, 8)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[7].ID || w.lost[0].To != w.records[9].ID {
		t.Errorf("reported %+v; want records 8 and 9", w.lost)
	}
}

// Redis fails over before the first check.
func TestDetectsLossBeforeFirstCheck(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	d := lossdetector.New(feed, stubbedLog{w.log, w}, nil, w.observe)
	d.Committed(w.records[11].ID)
	w.failover()
	w.write(12, 14)
	d.Committed(w.records[13].ID)
	for range 2 {
		_ = d.Check(t.Context()) // the first finds its connection closed
	}
	if len(w.lost) != 1 || w.lost[0].After != w.records[9].ID || w.lost[0].To != w.records[12].ID.Prev() {
		t.Errorf("reported %+v; want records 10 and 11", w.lost)
	}
}

// Redis loses records twice before the next check.
func TestDetectsTwoLossesBetweenChecks(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.failover()
	w.write(12, 14) // 10 and 11 are lost, and then 14 and 15
	w.write(16, 18)
	for _, r := range w.records[10:18] {
		w.detector.Committed(r.ID)
	}
	for range 3 {
		_ = w.detector.Check(t.Context()) // the first finds its connection closed
	}
	var found []string
	for _, l := range w.lost {
		found = append(found, fmt.Sprint(l.After, l.To))
	}
	want := []string{fmt.Sprint(w.records[13].ID, w.records[16].ID.Prev()), fmt.Sprint(w.records[9].ID, w.records[12].ID.Prev())}
	if !slices.Equal(found, want) {
		t.Errorf("reported %v, want %v", found, want)
	}
}

// Committed is called for a lost record only after the first check that follows a failover.
func TestDetectsLossWhenCommittedIsDelayed(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.failover()
	w.write(11, 14)
	for range 2 {
		_ = w.detector.Check(t.Context()) // the first finds its connection closed
	}
	w.detector.Committed(w.records[10].ID)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[9].ID || w.lost[0].To != w.records[11].ID.Prev() {
		t.Errorf("reported %+v; want record 10", w.lost)
	}
}

// The first check after a failover comes late: newer records were archived and trimmed.
func TestDetectsLossFollowedByTrim(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.archived(0, 10)
	for _, r := range w.records[10:18] {
		w.detector.Committed(r.ID)
	}
	w.failover()
	w.write(13, 18) // 10 to 12 are lost
	w.archived(13, 17)
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "2")
	w.trimmed = w.records[15].ID
	for range 3 {
		_ = w.detector.Check(t.Context()) // the first finds its connection closed
	}
	if len(w.lost) != 1 || w.lost[0].After != w.records[9].ID || w.lost[0].To != w.records[13].ID.Prev() {
		t.Errorf("reported %+v; want records 10 to 12", w.lost)
	}
}

// Redis loses its newest records, and newer records are archived immediately. A process without the
// archive must report all missing records above the watermark of its previous check.
func TestAdvancingWatermarkDoesNotHideLoss(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		// lost is the command that causes the loss.
		lost string
		// back is the number of oldest records that survive.
		back int
		// early adds a check before the archiver resumes, and a trim afterwards.
		early bool
	}{
		{name: "the stream was deleted", lost: "DEL " + feed.Key()},
		{name: "redis lost everything", lost: "FLUSHALL"},
		{name: "the stream was deleted, and the writer checks first", lost: "DEL " + feed.Key(), early: true},
		{name: "redis is as it was", lost: "FLUSHALL", back: 4},
		{name: "redis is as it was, and the writer is back first", lost: "FLUSHALL", back: 4, early: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t)
			d := lossdetector.New(feed, w.log, nil, w.observe)
			check := func() {
				t.Helper()
				if err := d.Check(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			w.publish(-1, 2)
			check()
			w.publish(2, 6)
			w.server.Do(strings.Fields(tt.lost)...)
			if tt.back > 0 {
				w.write(0, tt.back)
				w.publish(-1, 2)
			}
			if tt.early {
				d.Committed(w.records[9].ID)
				check()
			}
			w.write(10, 12)
			w.recover(6)
			w.publish(6, 11)
			if tt.early {
				if _, err := w.log.TrimThrough(t.Context(), w.records[10].ID, w.records[11].ID); err != nil {
					t.Fatal(err)
				}
			}
			for _, r := range w.records[3:10] {
				d.Committed(r.ID)
			}
			check()
			check()
			if len(w.lost) == 0 || w.lost[0].After != w.records[max(2, tt.back-1)].ID || w.lost[0].To.Less(w.records[9].ID) || !w.lost[0].To.Less(w.records[10].ID) {
				t.Errorf("reported %+v; want a loss up to record 9", w.lost)
			}
		})
	}
}

// Nothing is archived between the losses, so the archiver leaves the same mark twice. The second stream is
// soon longer than the first, and a trim passes the hole before the writer's next check.
func TestDetectsSecondLossAtSameWatermark(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	d := lossdetector.New(feed, w.log, nil, w.observe)
	check := func() {
		t.Helper()
		if err := d.Check(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	loseAll := func() {
		t.Helper()
		w.server.Do("FLUSHALL")
		w.recover(9)
	}
	w.publish(-1, 9)
	check()
	loseAll()
	w.write(10, 12)
	d.Committed(w.records[11].ID)
	check()
	if len(w.lost) > 0 {
		t.Fatalf("reported %+v, and only archived records are gone", w.lost)
	}

	loseAll()
	w.write(12, 20)
	w.publish(9, 19)
	if _, err := w.log.TrimThrough(t.Context(), w.records[15].ID, w.records[19].ID); err != nil {
		t.Fatal(err)
	}
	check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[9].ID || w.lost[0].To.Less(w.records[11].ID) || !w.lost[0].Uncertain {
		t.Errorf("reported %+v; want one uncertain loss of records 10 and 11", w.lost)
	}
}

// All records that the previous check saw are archived, and newer records are lost.
func TestDetectsLossOfUnarchivedTail(t *testing.T) {
	t.Parallel()
	for _, lose := range []string{"FLUSHALL", "DEL " + feed.Key()} {
		w := newFixture(t)
		w.detector = lossdetector.New(feed, w.log, nil, w.observe)
		w.publish(-1, 2)
		w.check()
		w.publish(2, 9)
		w.write(10, 12)
		w.detector.Committed(w.records[11].ID)
		w.server.Do(strings.Fields(lose)...)
		w.write(12, 14)
		w.detector.Committed(w.records[13].ID)
		w.check()
		if lose == "FLUSHALL" { // redis may lose more before the archiver archives again
			w.recover(9)
		} else {
			w.publish(9, 13)
		}
		w.check()
		if len(w.lost) != 1 || w.lost[0].After != w.records[2].ID || w.lost[0].To != w.records[12].ID.Prev() {
			t.Errorf("%s: reported %+v; want records 3 to 11", lose, w.lost)
		}
	}
}

// Redis is wiped, and the recreated stream outgrows the old stream before the next check.
func TestDetectsLossWhenRecreatedStreamIsLonger(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.archived(0, 10)
	w.write(10, 12)
	w.detector.Committed(w.records[11].ID)
	w.server.Do("FLUSHALL")
	w.write(12, 30)
	w.detector.Committed(w.records[29].ID)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[9].ID || w.lost[0].To != w.records[12].ID.Prev() {
		t.Errorf("reported %+v; want records 10 and 11", w.lost)
	}
}

// A failed check must keep its evidence, even if more records are appended before the next check.
func TestFailedCheckDoesNotHideLoss(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.write(10, 15)
	w.server.Do("DEL", feed.Key())
	w.failover()
	w.write(0, 12)
	w.detector.Committed(w.records[14].ID)
	if err := w.detector.Check(t.Context()); err == nil {
		t.Error("a check on a closed connection found out something")
	}
	w.write(16, 18)
	w.detector.Committed(w.records[17].ID)
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[11].ID || w.lost[0].To != w.records[16].ID.Prev() {
		t.Errorf("reported %+v", w.lost)
	}
}

// Nothing is reported before the archive has replied.
func TestNothingIsReportedDuringArchiveOutage(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.archived(0, 10)
	w.server.Do("FLUSHALL")
	errUnavailable := errors.New("unavailable")
	w.arch.SetHook(func(context.Context, archivetest.Step) error { return errUnavailable })
	w.write(10, 11)
	if err := w.detector.Check(t.Context()); !errors.Is(err, errUnavailable) {
		t.Errorf("check without the archive: %v", err)
	}
	w.arch.SetHook(nil)
	w.check()
	if len(w.lost) != 0 {
		t.Errorf("reported %+v", w.lost)
	}
}

// Newer records are archived and trimmed before a process without the archive checks.
func TestTrimDoesNotHideLossFromProcessWithoutArchive(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.detector = lossdetector.New(feed, w.log, nil, w.observe)
	w.publish(-1, 2)
	w.check()
	w.server.Do("DEL", feed.Key())
	w.write(10, 30)
	w.publish(2, 29)
	if _, err := w.log.TrimThrough(t.Context(), w.records[20].ID, w.records[29].ID); err != nil {
		t.Fatal(err)
	}
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[2].ID || w.lost[0].To.Less(w.records[9].ID) {
		t.Errorf("reported %+v; want at least records 3 to 9", w.lost)
	}
}

// The archiver has read records, Redis loses them, and the archive stores them after the check.
func TestRecordsInFlightToTheArchiveAreNotLost(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.server.Do("DEL", feed.Key())
	w.write(10, 12)
	if err := w.detector.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.archived(0, 10)
	w.check()
	if len(w.lost) > 0 {
		t.Errorf("reported %+v", w.lost)
	}
}

// Without an archive, the retention passes over a hole before the next check.
func TestRetentionDoesNotHideALoss(t *testing.T) {
	t.Parallel()
	for _, lose := range [][]string{{"XTRIM", feed.Key(), "MAXLEN", "1"}, {"FLUSHALL"}} {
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
		for _, r := range w.records[10:30] {
			w.detector.Committed(r.ID)
		}
		trim(20)
		w.check()
		if len(w.lost) != 1 || w.lost[0].After != w.records[2].ID || w.lost[0].To.Less(w.records[9].ID) || !w.lost[0].Uncertain {
			t.Errorf("%s: reported %+v; want that records 3 to 9 may be lost", lose[0], w.lost)
		}
	}
}

func TestExpiredRecordsAreNoLoss(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.archived(0, 10)
	if err := w.arch.Drop(t.Context(), feed, archive.Floor{Deleted: w.records[5].ID, Dropped: w.records[9].ID}); err != nil {
		t.Fatal(err)
	}
	w.server.Do("DEL", feed.Key())
	w.check()
	if len(w.lost) > 0 {
		t.Error(w.lost)
	}
}

// A group keeps its pending records through a trim. Without an archive that is their only copy.
func TestLossIncludesTrimmedPendingRecords(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.detector = lossdetector.New(feed, w.log, nil, w.observe)
	if _, err := w.log.Group("g").Create(t.Context(), redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	w.server.List("XREADGROUP", "GROUP", "g", "m", "STREAMS", feed.Key(), ">")
	w.server.Do("XACK", feed.Key(), "g", w.records[0].ID.Entry(), w.records[1].ID.Entry())
	if _, err := w.log.TrimThrough(t.Context(), w.records[5].ID, evtid.ID{}); err != nil {
		t.Fatal(err)
	}
	w.check()
	w.server.Do("FLUSHALL")
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[2].ID.Prev() || w.lost[0].To != w.records[9].ID {
		t.Errorf("%+v, want records 2 to 9", w.lost)
	}
}

// A second loss encloses the first one. No record that the last check has seen is in its other part.
func TestDetectsLossEnclosingEarlierLoss(t *testing.T) {
	t.Parallel()
	deleted := func(w *fixture) { w.server.Do("DEL", feed.Key()) }
	for _, tt := range []struct {
		name   string
		noArch bool
		happen func(w *fixture)
		// want are the losses after the first, as in TestCheck.
		want [][2]int
	}{
		{name: "a trim, then a deletion", noArch: true, want: [][2]int{{9, 19}, {-1, 6}}, happen: func(w *fixture) {
			if _, err := w.log.TrimThrough(t.Context(), w.records[2].ID, evtid.ID{}); err != nil {
				t.Fatal(err)
			}
			deleted(w)
		}},
		{name: "archiving, then a deletion", want: [][2]int{{9, 19}, {2, 6}}, happen: func(w *fixture) { w.archived(0, 3); deleted(w) }},
		{name: "all before it was archived", want: [][2]int{{9, 19}}, happen: func(w *fixture) { w.archived(0, 7); deleted(w) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t)
			if tt.noArch {
				w.detector = lossdetector.New(feed, w.log, nil, w.observe)
				w.check()
			}
			deleted(w)
			w.write(0, 7) // 7 to 9 are lost
			w.check()
			w.write(10, 20)
			w.detector.Committed(w.records[10].ID)
			w.check()
			tt.happen(w)
			w.check()
			var got, want []string
			for _, l := range w.lost {
				got = append(got, fmt.Sprint(l.After, l.To))
			}
			for _, loss := range append(tt.want, [2]int{6, 9}) {
				want = append(want, fmt.Sprint(w.idOr0(loss[0]), w.upTo(loss[1])))
			}
			slices.Sort(got)
			if !slices.Equal(got, slices.Sorted(slices.Values(want))) {
				t.Errorf("reported %v, want %v", got, want)
			}
		})
	}
}

// A read-only process learns the durability from Redis, and remembers it after a wipe.
func TestCommitStreamIsNotChecked(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	if err := recoverytest.New(w.log, w.arch, nil).ChangeSettings(t.Context(), redislog.Settings{Commit: true}); err != nil {
		t.Fatal(err)
	}
	for n := 10; n < 12; n++ {
		w.write(n, n+1)
		w.check()
		w.server.Do("FLUSHALL")
		w.check()
	}
	if len(w.lost) > 0 {
		t.Errorf("reported %+v", w.lost)
	}
}
