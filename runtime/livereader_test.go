package runtime

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func liveRecordsOf(from, to uint64, value string) (records []evtlog.Record) {
	for n := from; n <= to; n++ {
		records = append(records, evtlog.Record{ID: nthID(n), Fields: []evtlog.Field{evtlog.F("v", value)}})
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

// The buffer starts after record 5 and contains records 6 to 9, so it can serve the cursors 5 to 9.
func TestLiveStreamServesOnlyBufferedRange(t *testing.T) { synctest.Test(t, liveStreamCovers) }

func liveStreamCovers(t *testing.T) {
	s := newLiveStream(new(liveBudget))
	if v := s.viewAfter(nthID(5)); v.running || v.covered {
		t.Errorf("before it began: %+v", v)
	}
	s.reset(nthID(5))
	s.add(liveRecordsOf(6, 9, "x"), new(staleness.Source).Token())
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

func TestLiveStreamKnowsWhereAKeyHasNoRecords(t *testing.T) {
	s := newLiveStream(new(liveBudget))
	s.reset(nthID(5))
	child, leave := s.joinKey("ada")
	defer leave()
	s.add(liveRecordsOf(6, 8, "x"), staleness.Token{})
	s.add([]evtlog.Record{{ID: nthID(9), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, "ada")}}}, staleness.Token{})
	if v := child.viewAfter(nthID(5)); v.covered || v.quietTo != nthID(9).Prev() {
		t.Errorf("below a stale record: %+v", v)
	}
	s.add(liveRecordsOf(10, 12, "x"), staleness.Token{})
	s.reset(nthID(20))
	if v := child.viewAfter(nthID(9)); v.quietTo != nthID(12) {
		t.Errorf("after the key's last record: %+v", v)
	}
	if v := child.viewAfter(nthID(5)); !v.quietTo.IsZero() {
		t.Errorf("before the key's last record: %+v", v)
	}
}

func TestLiveStreamNotifies(t *testing.T) {
	s := newLiveStream(new(liveBudget))
	for what, change := range map[string]func(){
		"begin": func() { s.reset(nthID(1)) },
		"add":   func() { s.add(liveRecordsOf(2, 2, "x"), new(staleness.Source).Token()) },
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
func TestLiveStreamEvictsOldRecords(t *testing.T) { synctest.Test(t, liveStreamForgets) }

func liveStreamForgets(t *testing.T) {
	for what, value := range map[string]string{"many": "x", "large": strings.Repeat("x", 64<<10)} {
		s := newLiveStream(new(liveBudget))
		s.reset(nthID(0))
		held := s.viewAfter(nthID(0))
		const records = liveRecords + 1
		for n := uint64(1); n <= records; n++ {
			s.add(liveRecordsOf(n, n, value), new(staleness.Source).Token())
			if n == 3 {
				held = s.viewAfter(nthID(0))
			}
			if len(s.records) > liveRecords || s.bytes > liveBytes || s.bytes != len(s.records)*(fieldBytes+1+len(value)) {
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

// liveReaderAtOne returns a live reader of a stream that has read record 1, and a function that
// writes a record.
func liveReaderAtOne(t *testing.T, srv *redistest.Server) (s *followedStream, write func(n uint64)) {
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	log := client.Log("cm/feed")
	s = &followedStream{liveStream: newLiveStream(new(liveBudget)), redis: log, copies: new(staleness.Source)}
	write = func(n uint64) { srv.Do("XADD", log.Stream().Key(), nthID(n).Entry(), "id", nthID(n).String()) }
	write(1)
	for range 2 { // the first command makes a connection
		if err := s.check(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return s, write
}

// The stream is deleted before the live reader has read record 2, and then receives newer records.
// The buffer cannot prove that it is complete, so followers must read the log.
func TestLiveReaderResetsAfterStreamDeletion(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s, write := liveReaderAtOne(t, srv)
	write(2)
	srv.Do("DEL", s.redis.Stream().Key())
	write(9)
	if err := s.read(t.Context(), redislog.Watched{After: nthID(9).Entry()}); err != nil {
		t.Fatal(err)
	}
	if v := s.viewAfter(nthID(1)); v.covered || v.top != nthID(9) {
		t.Errorf("above 1 the live reader has %d records, up to %s", len(v.records), v.top)
	}
	write(10)
	if err := s.read(t.Context(), redislog.Watched{After: nthID(10).Entry()}); err != nil {
		t.Fatal(err)
	}
	if v := s.viewAfter(nthID(9)); !v.covered || len(v.records) != 1 {
		t.Errorf("above 9 the live reader has %d records, want 1", len(v.records))
	}
}

// The live reader reconnects to what appears to be a different server, which may have lost records.
// Followers must therefore read the log instead of the buffer.
func TestLiveReaderResetsAfterServerChange(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--enable-debug-command", "yes")
	s, write := liveReaderAtOne(t, srv)
	write(2)
	if err := s.read(t.Context(), redislog.Watched{After: nthID(2).Entry()}); err != nil || s.top != nthID(2) {
		t.Fatalf("read up to %s, %v", s.top, err)
	}
	srv.Do("DEBUG", "CHANGE-REPL-ID") // makes Redis look like a different server
	srv.Do("CLIENT", "KILL", "TYPE", "normal")
	write(9)
	for range 3 {
		if err := errors.Join(s.read(t.Context(), redislog.Watched{After: nthID(9).Entry()}), s.check(t.Context())); err != nil {
			t.Log(err) // the connection was closed
		}
	}
	if v := s.viewAfter(nthID(2)); v.covered || v.top != nthID(9) {
		t.Errorf("above 2 the live reader has %d records, up to %s", len(v.records), v.top)
	}
}

// Records 2 and 3 are appended, and record 2 is committed. Then a recovery finds that the archive has
// record 4 instead of record 3, which stays in Redis below the new watermark.
func TestLiveReaderBuffersOnlyRecordsCommittedInItsEpoch(t *testing.T) {
	t.Parallel()
	s, write := liveReaderAtOne(t, redistest.Start(t))
	ctx := t.Context()
	publish := func(n uint64, newEpoch bool) {
		t.Helper()
		state, err := s.redis.State(ctx)
		if err == nil && newEpoch {
			state, err = s.redis.BeginEpoch(ctx, state, redislog.Diverged)
		}
		err = errors.Join(err,
			s.redis.FinishRecovery(ctx, state, nthID(n), redislog.Settings{Archive: "a", Commit: true}),
			s.read(ctx, redislog.Watched{Committed: true, After: nthID(n).Entry()}))
		if err != nil {
			t.Fatal(err)
		}
	}
	publish(1, true)
	write(2)
	write(3)
	publish(2, false)
	if v := s.viewAfter(nthID(1)); len(v.records) != 1 || v.top != nthID(2) {
		t.Errorf("above 1 the live reader has %d records, up to %s; want only record 2", len(v.records), v.top)
	}
	publish(4, true)
	if v := s.viewAfter(nthID(2)); v.covered || v.top != nthID(4) {
		t.Errorf("above 2 the live reader has %d records, up to %s; want none", len(v.records), v.top)
	}
}

// Redis has no older record whose presence could prove that the first page is complete.
func TestLiveReaderBuffersTheFirstRecordsOfAStream(t *testing.T) {
	t.Parallel()
	for name, trimmed := range map[string]bool{"complete": false, "trimmed by another client": true} {
		t.Run(name, func(t *testing.T) {
			srv, rt, log := startWithStream(t, StreamConfig{Archive: archivetest.NewMemory(), Durability: Commit})
			s := &followedStream{liveStream: newLiveStream(new(liveBudget)), redis: log.redis, copies: &rt.copies}
			empty := s.viewAfter(evtid.ID{})
			appendOne(t, log)
			last := appendOne(t, log)
			var state redislog.State
			wait.For(t, "the watermark is published", func() bool {
				state, _ = log.redis.State(t.Context())
				return state.Published == last
			})
			state.Published = evtid.ID{} // as it was when the epoch began
			s.restartAt(evtid.ID{}, state, 0)
			if changed(empty) {
				t.Error("the followers of an empty log were woken")
			}
			if trimmed {
				srv.Do("XTRIM", log.name.Key(), "MAXLEN", "1")
			}
			if err := s.read(t.Context(), redislog.Watched{Committed: true, After: last.Entry()}); err != nil {
				t.Fatal(err)
			}
			if fromStart := s.base.IsZero(); fromStart == trimmed || s.top != last {
				t.Errorf("the buffer has the records after %q up to %q", s.base, s.top)
			}
		})
	}
}

func TestLiveReaderDoesNotBufferAPageWithADeletedRecord(t *testing.T) {
	t.Parallel()
	srv, rt, log := startWithStream(t, StreamConfig{Archive: archivetest.NewMemory(), Durability: Commit})
	s := &followedStream{liveStream: newLiveStream(new(liveBudget)), redis: log.redis, copies: &rt.copies}
	first, deleted, last := appendOne(t, log), appendOne(t, log), appendOne(t, log)
	var state redislog.State
	wait.For(t, "the watermark is published", func() bool {
		state, _ = log.redis.State(t.Context())
		return state.Published == last
	})
	state.Published = first
	s.restartAt(first, state, 0)
	srv.Do("XDEL", log.name.Key(), deleted.Entry())
	if err := s.read(t.Context(), redislog.Watched{Committed: true, After: last.Entry()}); err != nil {
		t.Fatal(err)
	}
	if s.base != last {
		t.Errorf("the buffer claims all records after %q, want after %q", s.base, last)
	}
}

func TestFollowerAheadOfTheBufferReadsTheLogOnlyAfterAResetOrFailure(t *testing.T) {
	t.Parallel()
	_, _, log := startWithStream(t, StreamConfig{Archive: archivetest.NewMemory(), Durability: Commit})
	live := newLiveStream(new(liveBudget))
	first := appendOne(t, log)
	live.reset(first)
	f := &follower{log: log, live: live, receiver: pageReceiver(func(Page, error) bool { return true })}
	wantRead := func(when string, want bool) {
		t.Helper()
		id := appendOne(t, log)
		if _, err := f.advance(t.Context(), live.viewAfter(f.position())); err != nil {
			t.Fatal(err)
		}
		if got := f.cursor == id; got != want {
			t.Errorf("%s: read the log = %t, want %t", when, got, want)
		}
	}
	wantRead("behind the buffer", true)
	wantRead("ahead of the buffer", false)
	live.reset(first)
	wantRead("after a reset", true)
	live.fail(evtlog.ErrUnavailable)
	wantRead("after a failure", true)
}

func TestLiveReaderReadsOnlyUpToTheSignalledWatermark(t *testing.T) {
	t.Parallel()
	s, write := liveReaderAtOne(t, redistest.Start(t))
	write(2)
	write(3)
	for _, step := range []struct{ watermark, buffered int }{{2, 1}, {1, 1}, {3, 2}} {
		signal := redislog.Watched{Committed: true, After: nthID(uint64(step.watermark)).Entry()}
		if err := s.read(t.Context(), signal); err != nil {
			t.Fatal(err)
		}
		if v := s.viewAfter(nthID(1)); !v.covered || len(v.records) != step.buffered {
			t.Errorf("after the watermark %d, the live reader has %d records, want %d", step.watermark, len(v.records), step.buffered)
		}
	}
}

// startWithStream starts a Redis server and a runtime, and opens s as q/s.
func startWithStream(t *testing.T, s StreamConfig) (*redistest.Server, *Runtime, *Stream) {
	t.Helper()
	srv := redistest.Start(t)
	rt := startOnServer(t, srv, s)
	return srv, rt, rt.Stream("q/s")
}

// startOnServer starts a runtime, and opens s as q/s.
func startOnServer(t *testing.T, srv *redistest.Server, s StreamConfig) *Runtime {
	t.Helper()
	rt, err := Start(t.Context(), Config{Redis: Redis{URL: srv.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	s.Name = "q/s"
	if _, err := rt.Open(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	return rt
}

func appendOne(t *testing.T, log *Stream) evtid.ID {
	t.Helper()
	id, err := log.Append(t.Context(), evtlog.F("n", "1"))
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// The stream was deleted. Follow from an old cursor yields one evtlog.BeyondEndError, and then the
// records that are appended from now on.
func TestFollowBeyondTheEnd(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{})
	ctx := wait.Context(t)
	appendOne(t, log)
	cursor := appendOne(t, log)
	srv.Do("DEL", "emq:{q}:stream:s")
	reported, caughtUp := 0, false
	var next evtid.ID
	for page, err := range FollowPages(ctx, log, cursor) {
		var beyond *evtlog.BeyondEndError
		switch {
		case errors.As(err, &beyond):
			reported++
			if beyond.Cursor != cursor || !beyond.Last.IsZero() || !errors.As(err, new(*evtlog.BeyondEndError)) || !strings.Contains(err.Error(), cursor.String()) {
				t.Errorf("got %v", err)
			}
			continue
		case err != nil:
			t.Fatal(err)
		case len(page.Records) == 0:
			caughtUp = page.UpToDate
			next = appendOne(t, log)
			continue
		}
		if page.Records[0].ID != next {
			t.Errorf("given %s, want %s", page.Records[0].ID, next)
		}
		break
	}
	if reported != 1 || !caughtUp || next.IsZero() {
		t.Errorf("reported %d times, caught up %v, appended %v", reported, caughtUp, next)
	}
}

// A cursor above the newest record immediately causes an error that contains the end of the log.
func TestFollowReportsTheNewEnd(t *testing.T) {
	t.Parallel()
	_, _, log := startWithStream(t, StreamConfig{})
	last := appendOne(t, log)
	cursor, err := evtid.Make(last.Time().Add(time.Hour).UnixMilli(), 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	for _, err := range FollowPages(t.Context(), log, cursor) {
		var beyond *evtlog.BeyondEndError
		if !errors.As(err, &beyond) || beyond.Last != last || beyond.End() != last {
			t.Errorf("got %v", err)
		}
		break
	}
}

// The stream was deleted, but everything up to the cursor is archived.
func TestFollowFromAnArchivedCursor(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{Durability: Commit, Archive: archivetest.NewMemory()})
	appendOne(t, log)
	cursor := appendOne(t, log)
	if err := log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	srv.Do("FLUSHALL")
	for page, err := range FollowPages(t.Context(), log, cursor) {
		if err != nil || !page.UpToDate {
			t.Errorf("%+v, %v; want to be up to date", page, err)
		}
		break
	}
}

// A follower that starts at a record which another process has just appended must not receive a
// BeyondEndError.
func TestFollowAcceptsCursorOfFreshAppend(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{})
	other := startOnServer(t, srv, StreamConfig{ReadOnly: true})
	for range 200 {
		for page, err := range FollowPages(t.Context(), other.Stream("q/s"), appendOne(t, log)) {
			if err != nil || !page.UpToDate {
				t.Fatalf("%+v, %v; want to be up to date", page, err)
			}
			break
		}
	}
}

// If the runtime ends while a follower reads, the sequence ends, and the error of the
// broken read is not yielded.
func TestFollowEndsQuietlyWithTheRuntime(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	_, rt, log := startWithStream(t, StreamConfig{Retention: evtlog.KeepLast(1), Archive: store})
	appendSized(t, log, 2, 1) // only the archive has the first one
	if err := log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	store.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step != archivetest.BeforeRead {
			return nil
		}
		rt.end()
		return errors.New("the connection was closed")
	})
	for page, err := range FollowPages(t.Context(), log, evtid.ID{}) {
		t.Errorf("%+v, %v", page, err)
		break
	}
}

// After a failover, the new primary lacks the last two of five records and stores a new record
// whose ID lies between theirs. The follower must receive one BeyondEndError and then the new
// record.
func TestFollowAfterAFailover(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--enable-debug-command", "yes")
	rt := startOnServer(t, srv, StreamConfig{Name: "q/s", ReadOnly: true})
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	log := rt.Stream("q/s")
	write := func(ids ...evtid.ID) {
		for _, id := range ids {
			srv.Do("XADD", log.Name().Key(), id.Entry(), "id", id.String())
		}
	}
	ids := make([]evtid.ID, 6)
	for i := range ids {
		id, err := evtid.FromSnowflake(uint64(i+1) << 30)
		if err != nil {
			t.Fatal(err)
		}
		ids[i] = id
	}
	lost, appended := []evtid.ID{ids[3], ids[5]}, ids[4]
	write(ids[0])
	var got []evtid.ID
	beyond := 0
	for rec, err := range log.Follow(ctx, evtid.ID{}) {
		switch {
		case errors.As(err, new(*evtlog.BeyondEndError)):
			beyond++
			continue
		case errors.Is(err, evtlog.ErrUnavailable):
			continue
		case err != nil:
			t.Fatal(err)
		}
		got = append(got, rec.ID)
		if len(got) == 6 {
			break
		}
		switch len(got) {
		case 1:
			live, leave := log.live.join(log.redis)
			wait.For(t, "the live reader", func() bool { return live.viewAfter(ids[0]).running })
			leave()
			write(append(ids[1:3:3], lost...)...)
		case 5:
			srv.Do("XDEL", log.Name().Key(), lost[0].Entry(), lost[1].Entry())
			srv.Do("EVAL", `local all = redis.call('XRANGE', KEYS[1], '-', '+')
				redis.call('DEL', KEYS[1])
				for _, e in ipairs(all) do redis.call('XADD', KEYS[1], e[1], unpack(e[2])) end
				redis.call('XADD', KEYS[1], ARGV[1], 'id', ARGV[2])`, "1", log.Name().Key(), appended.Entry(), appended.String())
			srv.Do("DEBUG", "CHANGE-REPL-ID") // makes Redis look like a different server
			srv.Do("CLIENT", "KILL", "TYPE", "normal")
		}
	}
	want := append(append(ids[:3:3], lost...), appended)
	if beyond != 1 || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %v after %d errors, want %v after 1", got, beyond, want)
	}
}
