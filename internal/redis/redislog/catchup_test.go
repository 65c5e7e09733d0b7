package redislog

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// trim removes everything through a record of a stream without an archive.
func trim(t *testing.T, l *Log, through int) TrimResult {
	t.Helper()
	res, err := l.TrimThrough(t.Context(), at(through), evtid.ID{})
	if err != nil {
		t.Fatal(err)
	}
	return res
}

// onlyLaggingGroup returns the one group that is lagging.
func onlyLaggingGroup(t *testing.T, l *Log) LaggingGroup {
	t.Helper()
	catchUp, err := l.CatchUp().LaggingGroups(t.Context())
	if err != nil || len(catchUp) != 1 {
		t.Fatalf("lagging groups: %+v, %v", catchUp, err)
	}
	return catchUp[0]
}

// A group that a trim overtakes keeps what is pending, with its owner, is given the
// rest from its catch-up stream, in order, and then returns to the live one.
func TestLaggingGroupCatchesUpAndReturns(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 9)
	createGroup(t, l, "g", Oldest())
	slow, quick := readerOf(t, l, "g", "slow"), readerOf(t, l, "g", "quick")
	if _, err := slow.ReadNew(2, 0); err != nil {
		t.Fatal(err)
	}
	old, _, err := l.Page(t.Context(), evtid.ID{}, at(6), 10)
	if err != nil {
		t.Fatal(err)
	}
	if res := trim(t, l, 6); res.Removed != 6 || res.Through != at(6) {
		t.Fatalf("%+v", res)
	}
	if entries, err := quick.ReadNew(10, 0); err != nil || len(entries) != 0 {
		t.Fatalf("a lagging group was given %v, %v", entries, err)
	}
	catchUp := onlyLaggingGroup(t, l)
	if catchUp != (LaggingGroup{Group: "g", Read: at(2), Filled: at(2), Trimmed: at(6), newest: at(2).Entry()}) {
		t.Fatalf("%+v", catchUp)
	}
	if done, err := l.CatchUp().Fill(t.Context(), catchUp, old[2:]); err != nil || !done {
		t.Fatalf("fill: %v, %v", done, err)
	}
	entries, err := quick.ReadNew(10, 0)
	if err != nil || entries[0].Source != evtlog.Archived {
		t.Fatalf("%v, %v", entries, err)
	}
	wantIDs(t, idsOf(entries), 3, 4, 5, 6)
	if done, err := l.CatchUp().Return(t.Context(), onlyLaggingGroup(t, l), at(6)); err != nil || !done {
		t.Fatalf("return: %v, %v", done, err)
	}
	entries, err = quick.ReadNew(10, 0)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 7, 8, 9)
	pending, err := l.Group("g").Pending(t.Context(), evtid.ID{}, 10, "slow", 0)
	if err != nil || len(pending) != 2 || !pending[0].InCatchUp || pending[0].Attempts != 1 {
		t.Fatalf("%+v, %v", pending, err)
	}
}

// Members that wait in a read are given the next record at once when their group returns
// to the live stream.
func TestReturnWakesMembers(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 3)
	createGroup(t, l, "g", Oldest())
	trim(t, l, 2)
	m, got := readerOf(t, l, "g", "m"), make(chan []Entry)
	go func() {
		entries, err := m.ReadNew(10, time.Minute)
		if err != nil {
			t.Error(err)
		}
		got <- entries
	}()
	wait.For(t, "it waits", func() bool { return strings.Contains(srv.Do("INFO", "clients"), "blocked_clients:1") })
	if done, err := l.CatchUp().Return(t.Context(), onlyLaggingGroup(t, l), at(2)); err != nil || !done {
		t.Fatal(done, err)
	}
	select {
	case entries := <-got:
		wantIDs(t, idsOf(entries), 3)
	case <-time.After(10 * time.Second):
		t.Fatal("the member waits on")
	}
}

// More pending entries than one call moves, and more entries than one call removes.
func TestTrimInSteps(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 25_000)
	createGroup(t, l, "g", Oldest())
	if _, err := readerOf(t, l, "g", "m").ReadNew(1234, 0); err != nil {
		t.Fatal(err)
	}
	if res := trim(t, l, 24_000); res.Removed != 24_000 {
		t.Fatalf("%+v", res)
	}
	pending, err := l.Group("g").Pending(t.Context(), evtid.ID{}, 2000, "", 0)
	if err != nil || len(pending) != 1234 || !pending[1233].InCatchUp {
		t.Fatalf("%d pending, %v", len(pending), err)
	}
}

func TestTrimWaitsForAGroupOfAnotherProgram(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 9)
	srv.Do("XGROUP", "CREATE", l.stream.Key(), "g", at(2).Entry())
	srv.Do("XREADGROUP", "GROUP", "g", "elixir", "COUNT", "2", "STREAMS", l.stream.Key(), ">")
	if got := trim(t, l, 8); got.Through != at(2) || got.Held == nil || got.Held.Group != "g" {
		t.Fatalf("%+v; want a trim up to the pending records of g", got)
	}
	srv.Do("XACK", l.stream.Key(), "g", at(3).Entry(), at(4).Entry())
	if got := trim(t, l, 8); got.Through != at(4) || got.Held == nil {
		t.Fatalf("%+v; want a trim up to the unread records of g", got)
	}
}

func trimExpired(t *testing.T, l *Log, through int) TrimResult {
	t.Helper()
	res, err := l.TrimExpired(t.Context(), at(through), evtid.ID{})
	if err != nil {
		t.Fatal(err)
	}
	return res
}

// A group that no member of this program ever joined has no catch-up stream: it skips what is
// expired, and the trim says so, once. When one joins, it is not skipped again.
func TestForeignGroupSkipsTrimmedRecords(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 9)
	srv.Do("XGROUP", "CREATE", l.stream.Key(), "g", "0")
	srv.Do("XREADGROUP", "GROUP", "g", "elixir", "COUNT", "2", "STREAMS", l.stream.Key(), ">")
	if got := trimExpired(t, l, 4).Skipped; len(got) != 1 || got[0] != (SkippedGroup{Group: "g", Span: Span{After: at(1).Prev(), To: at(4)}, Pending: 2}) {
		t.Fatalf("%+v", got)
	}
	if got := trimExpired(t, l, 4).Skipped; len(got) != 0 {
		t.Fatalf("told again: %+v", got)
	}
	if created, err := l.Group("g").Create(t.Context(), Oldest()); err != nil || created {
		t.Fatalf("%v, %v", created, err)
	}
	if got := trimExpired(t, l, 6).Skipped; len(got) != 0 {
		t.Fatalf("%+v", got)
	}
	if catchUp := onlyLaggingGroup(t, l); catchUp.Filled != at(4) || catchUp.Trimmed != at(6) {
		t.Fatalf("%+v", catchUp)
	}
}

// The pending entries of such a group are lost with the trim. What it has missed is noted until a seek.
func TestMissedRecordsStayNoted(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 2600)
	srv.Do("XGROUP", "CREATE", l.stream.Key(), "g", at(1).Entry())
	srv.Do("XREADGROUP", "GROUP", "g", "plain", "COUNT", "2500", "STREAMS", l.stream.Key(), ">")
	want := SkippedGroup{Group: "g", Span: Span{After: at(2).Prev(), To: at(2400)}, Pending: 2399}
	if got := trimExpired(t, l, 2400).Skipped; len(got) != 1 || got[0] != want {
		t.Fatalf("%+v, want %+v", got, want)
	}
	if g, err := l.Group("g").Info(t.Context()); err != nil || g.Pending != 101 || g.LastDelivered != at(2501) {
		t.Errorf("%+v, %v; want only the entries pending that have a body", g, err)
	}
	trimExpired(t, l, 2550)
	wantMissed := func(want Span) {
		t.Helper()
		if got, err := l.Group("g").Missed(t.Context()); err != nil || got != want {
			t.Errorf("missed %+v, %v; want %+v", got, err, want)
		}
	}
	wantMissed(Span{After: at(2).Prev(), To: at(2550)})

	if _, err := l.Group("g").Seek(t.Context(), at(2550), evtid.ID{}, false); err != nil {
		t.Fatal(err)
	}
	wantMissed(Span{})
	if g, err := l.Group("g").Info(t.Context()); err != nil || g.HasCatchUp {
		t.Errorf("%+v, %v; with a catch-up stream, the next trim would stop its members", g, err)
	}

	srv.Do("XTRIM", l.stream.Key(), "MAXLEN", "0")
	if _, _, err := l.Epoch().Diverge(t.Context(), readyState(t, l), at(2600), false); err != nil {
		t.Fatal(err)
	}
	readyState(t, l)
	wantMissed(Span{To: at(2600)})
	if _, err := l.Group("g").Create(t.Context(), Oldest()); err != nil { // a member of evtlog joins
		t.Fatal(err)
	}
	wantMissed(Span{To: at(2600)})
	if err := l.Group("g").Delete(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantMissed(Span{})
}

// XNACK FATAL sets the highest delivery count. Older servers get it from XCLAIM.
func TestHighestDeliveryCount(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 4)
	createGroup(t, l, "g", Oldest())
	key := l.stream.Key()
	srv.Do("XREADGROUP", "GROUP", "g", "plain", "COUNT", "3", "STREAMS", key, ">")
	for _, id := range ats(1, 2, 3) {
		if reply := srv.Do("XNACK", key, "g", "FATAL", "IDS", "1", id.Entry()); strings.Contains(reply, "unknown command") {
			srv.Do("XCLAIM", key, "g", "plain", "0", id.Entry(), "RETRYCOUNT", "9223372036854775807", "JUSTID")
		}
	}
	wantExhausted := func() {
		t.Helper()
		pending, err := l.Group("g").Pending(t.Context(), evtid.ID{}, 10, "", 0)
		if err != nil || len(pending) != 3 {
			t.Fatalf("%+v, %v", pending, err)
		}
		peeked, err := l.Group("g").PeekPending(t.Context(), Span{To: evtid.Max}, 10)
		if err != nil || len(peeked) != 3 {
			t.Fatalf("%+v, %v", peeked, err)
		}
		for i := range pending {
			if pending[i].Attempts != maxAttempts || peeked[i].Attempts != maxAttempts {
				t.Errorf("%+v, %+v; want %d attempts", pending[i], peeked[i], maxAttempts)
			}
		}
	}
	wantExhausted()
	srv.Do("XCLAIM", key, "g", "m", "0", at(2).Entry()) // one more delivery
	srv.Do("XCLAIM", key, "g", "m", "0", at(3).Entry(), "JUSTID")
	if owned, err := l.Group("g").Renew(t.Context(), "m", ats(3)); err != nil || len(owned) != 1 {
		t.Errorf("renewed %v, %v", owned, err)
	}
	wantExhausted()
	trim(t, l, 3)
	wantExhausted()
}

// A fill that comes too late changes nothing: another process was faster, the group was moved
// back, it is not late any more, or it was deleted.
func TestStaleFillChangesNothing(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]func(t *testing.T, srv *redistest.Server, l *Log, catchUp LaggingGroup){
		"another process was faster": func(t *testing.T, _ *redistest.Server, l *Log, catchUp LaggingGroup) {
			if done, err := l.CatchUp().Fill(t.Context(), catchUp, []evtlog.Record{{ID: at(1)}, {ID: at(2)}}); err != nil || !done {
				t.Fatal(done, err)
			}
		},
		"the group is not late any more": func(t *testing.T, _ *redistest.Server, l *Log, _ LaggingGroup) {
			if _, err := l.Group("g").Seek(t.Context(), at(5), evtid.ID{}, false); err != nil {
				t.Fatal(err)
			}
		},
		"the catch-up stream has no group": func(_ *testing.T, srv *redistest.Server, l *Log, _ LaggingGroup) {
			srv.Do("XGROUP", "DESTROY", l.stream.CatchUpStream("g"), "g")
		},
		"the catch-up stream is gone": func(_ *testing.T, srv *redistest.Server, l *Log, _ LaggingGroup) {
			srv.Do("DEL", l.stream.CatchUpStream("g"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			srv, l := realLog(t)
			fill(t, l, 1, 6)
			createGroup(t, l, "g", Oldest())
			trim(t, l, 4)
			catchUp := onlyLaggingGroup(t, l)
			before(t, srv, l, catchUp)
			content := func() string {
				return fmt.Sprint(srv.Do("DBSIZE"), srv.Do("XRANGE", l.stream.CatchUpStream("g"), "-", "+"), srv.Do("XINFO", "GROUPS", l.stream.Key()))
			}
			want := content()
			if done, err := l.CatchUp().Fill(t.Context(), catchUp, []evtlog.Record{{ID: at(1)}, {ID: at(2)}, {ID: at(3)}}); err != nil || done {
				t.Errorf("done %v, %v", done, err)
			}
			if got := content(); got != want {
				t.Errorf("the server has\n%s, want\n%s", got, want)
			}
		})
	}
}

// The catch-up stream may end at a position that no ID can name, and records may have more fields
// than a script could add.
func TestFillHandlesForeignIDsAndWideRecords(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 3)
	odd := fmt.Sprintf("%d-9999999", baseMillis+3)
	srv.Do("XADD", l.stream.Key(), odd, "x", "y")
	fill(t, l, 4, 6)
	createGroup(t, l, "g", Oldest())
	m := readerOf(t, l, "g", "m")
	if entries, err := m.ReadNew(4, 0); err != nil || len(entries) != 4 {
		t.Fatalf("%v, %v", entries, err)
	}
	trim(t, l, 6)
	catchUp := onlyLaggingGroup(t, l)
	if catchUp.newest != odd {
		t.Fatalf("%+v", catchUp)
	}
	records := []evtlog.Record{{ID: at(4)}, {ID: at(5), Fields: make([]evtlog.Field, 3900)}, {ID: at(6), Fields: make([]evtlog.Field, 5000)}}
	if done, err := l.CatchUp().Fill(t.Context(), catchUp, records); err != nil || !done {
		t.Fatal(done, err)
	}
	entries, err := m.ReadNew(10, 0)
	if err != nil || len(entries) != 3 || len(entries[1].Fields) != 3900 || len(entries[2].Fields) != 5000 {
		t.Fatalf("%d entries, %v", len(entries), err)
	}
}

// A pending entry with the most fields there can be survives the trim.
func TestWidePendingEntryMoves(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	w := writerOf(t, l)
	w.Append(at(1), make([]evtlog.Field, 3900))
	if err := errors.Join(w.Flush(), w.ReceiveAppend(at(1))); err != nil {
		t.Fatal(err)
	}
	createGroup(t, l, "g", Oldest())
	m := readerOf(t, l, "g", "m")
	if _, err := m.ReadNew(1, 0); err != nil {
		t.Fatal(err)
	}
	trim(t, l, 1)
	entries, err := m.ReadPending(true, evtid.ID{}, 10)
	if err != nil || len(entries) != 1 || len(entries[0].Fields) != 3900 {
		t.Fatalf("%d entries, %v", len(entries), err)
	}
}

// A record of another Redis client has no matching id field, and its copy must not gain one.
func TestFillKeepsUnbrandedRecordsUnchanged(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 3)
	createGroup(t, l, "g", Oldest())
	m := readerOf(t, l, "g", "m")
	trim(t, l, 3)
	records := []evtlog.Record{
		{ID: at(1), Fields: []evtlog.Field{evtlog.F("n", "1")}, Unbranded: true},
		{ID: at(2), Fields: []evtlog.Field{evtlog.F("id", "theirs"), evtlog.F("n", "2")}, Unbranded: true},
		{ID: at(3), Fields: []evtlog.Field{evtlog.F("n", "3")}},
	}
	if done, err := l.CatchUp().Fill(t.Context(), onlyLaggingGroup(t, l), records); err != nil || !done {
		t.Fatal(done, err)
	}
	entries, err := m.ReadNew(10, 0)
	if err != nil || len(entries) != len(records) {
		t.Fatalf("%d entries, %v", len(entries), err)
	}
	for i, want := range records {
		if got := entries[i].Record; got.Unbranded != want.Unbranded || !slices.Equal(got.Fields, want.Fields) {
			t.Errorf("the group read %+v, want %+v", got, want)
		}
	}
}
