package runtime

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/staleness"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func liveRecordsOf(from, to uint64, value string) (records []evtlog.Record) {
	for n := from; n <= to; n++ {
		records = append(records, evtlog.Record{ID: at(n), Fields: []evtlog.Field{evtlog.F("v", value)}})
	}
	return records
}

func changed(v liveView) bool {
	select {
	case <-v.changed:
		return true
	default:
		return false
	}
}

// TestLiveStreamCovers begins at 5 and reads 6 to 9.
func TestLiveStreamCovers(t *testing.T) { synctest.Test(t, liveStreamCovers) }

func liveStreamCovers(t *testing.T) {
	s := newLiveStream()
	if v := s.above(at(5)); v.running || v.covered {
		t.Errorf("before it began: %+v", v)
	}
	s.begin(at(5))
	s.add(liveRecordsOf(6, 9, "x"), new(staleness.Source).Stamp())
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
		v := s.above(at(c.cursor))
		if v.covered != c.covered || len(v.records) != c.records || v.top != at(9) {
			t.Errorf("above %d: covered %t, %d records, top %s", c.cursor, v.covered, len(v.records), v.top)
		}
	}
}

func TestLiveStreamKnowsWhereAKeyHasNoRecords(t *testing.T) {
	s := newLiveStream()
	s.begin(at(5))
	child, leave := s.joinKey("ada")
	defer leave()
	s.add(liveRecordsOf(6, 8, "x"), staleness.Stamp{})
	s.add([]evtlog.Record{{ID: at(9), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, "ada")}}}, staleness.Stamp{})
	if v := child.above(at(5)); v.covered || v.quietTo != at(9).Prev() {
		t.Errorf("below a stale record: %+v", v)
	}
	s.add(liveRecordsOf(10, 12, "x"), staleness.Stamp{})
	s.begin(at(20))
	if v := child.above(at(9)); v.quietTo != at(12) {
		t.Errorf("after the key's last record: %+v", v)
	}
	if v := child.above(at(5)); !v.quietTo.IsZero() {
		t.Errorf("before the key's last record: %+v", v)
	}
}

func TestLiveStreamNotifies(t *testing.T) {
	s := newLiveStream()
	for what, change := range map[string]func(){
		"begin": func() { s.begin(at(1)) },
		"add":   func() { s.add(liveRecordsOf(2, 2, "x"), new(staleness.Source).Stamp()) },
		"fail":  func() { s.fail(errors.New("away")) },
	} {
		v := s.above(at(1))
		if changed(v) {
			t.Errorf("%s: notified before", what)
		}
		if change(); !changed(v) {
			t.Errorf("%s: not notified", what)
		}
	}
	if v := s.above(at(1)); v.err == nil {
		t.Error("the failure is forgotten")
	}
	if s.resume(); s.above(at(1)).err != nil {
		t.Error("the failure is remembered")
	}
}

// TestLiveStreamForgets fills it by number and by size. Followers that hold records
// keep them, and one that falls behind is sent to the log.
func TestLiveStreamForgets(t *testing.T) { synctest.Test(t, liveStreamForgets) }

func liveStreamForgets(t *testing.T) {
	for what, value := range map[string]string{"many": "x", "large": strings.Repeat("x", 64<<10)} {
		s := newLiveStream()
		s.begin(at(0))
		held := s.above(at(0))
		const records = liveRecords + 1
		for n := uint64(1); n <= records; n++ {
			s.add(liveRecordsOf(n, n, value), new(staleness.Source).Stamp())
			if n == 3 {
				held = s.above(at(0))
			}
			if len(s.records) > liveRecords || s.bytes > liveBytes || s.bytes != len(s.records)*(fieldBytes+1+len(value)) {
				t.Fatalf("%s: %d records, %d bytes", what, len(s.records), s.bytes)
			}
		}
		if s.above(at(0)).covered {
			t.Errorf("%s: nothing was forgotten", what)
		}
		if v := s.above(s.base); !v.covered || len(v.records) != len(s.records) || v.records[0].ID != s.base.Next() {
			t.Errorf("%s: above the base %s are %d of %d records", what, s.base, len(v.records), len(s.records))
		}
		if len(held.records) != 3 || held.records[0].ID != at(1) || held.records[2].ID != at(3) {
			t.Errorf("%s: a follower's records changed: %v", what, held.records)
		}
	}
}

// liveReaderAtOne returns a live reader of a stream that has read record 1, and a function that
// writes a record.
func liveReaderAtOne(t *testing.T, srv *redistest.Server) (s *followed, write func(n uint64)) {
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	log := client.Log("cm/feed")
	s = &followed{liveStream: newLiveStream(), redis: log, copies: new(staleness.Source)}
	write = func(n uint64) { srv.Do("XADD", log.Stream().Key(), at(n).Entry(), "id", at(n).String()) }
	write(1)
	for range 2 { // the first command makes a connection
		if err := s.check(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return s, write
}

// TestLiveReaderAfterADeletion: a stream is deleted that had a record which the live reader had
// not read yet, and gets newer ones. The followers have to read the log.
func TestLiveReaderAfterADeletion(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s, write := liveReaderAtOne(t, srv)
	write(2)
	srv.Do("DEL", s.redis.Stream().Key())
	write(9)
	if err := s.read(t.Context(), at(9).Entry()); err != nil {
		t.Fatal(err)
	}
	if v := s.above(at(1)); v.covered || v.top != at(9) {
		t.Errorf("above 1 the live reader has %d records, up to %s", len(v.records), v.top)
	}
	write(10)
	if err := s.read(t.Context(), at(10).Entry()); err != nil {
		t.Fatal(err)
	}
	if v := s.above(at(9)); !v.covered || len(v.records) != 1 {
		t.Errorf("above 9 the live reader has %d records, want 1", len(v.records))
	}
}

// TestLiveReaderAfterAReconnect: Redis comes back without records that the live reader had
// not read yet, and has newer ones. The followers have to read the log.
func TestLiveReaderAfterAReconnect(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--enable-debug-command", "yes")
	s, write := liveReaderAtOne(t, srv)
	write(2)
	if err := s.read(t.Context(), at(2).Entry()); err != nil || s.top != at(2) {
		t.Fatalf("read up to %s, %v", s.top, err)
	}
	srv.Do("DEBUG", "CHANGE-REPL-ID") // as another server
	srv.Do("CLIENT", "KILL", "TYPE", "normal")
	write(9)
	for range 3 {
		if err := errors.Join(s.read(t.Context(), at(9).Entry()), s.check(t.Context())); err != nil {
			t.Log(err) // the connection was closed
		}
	}
	if v := s.above(at(2)); v.covered || v.top != at(9) {
		t.Errorf("above 2 the live reader has %d records, up to %s", len(v.records), v.top)
	}
}
