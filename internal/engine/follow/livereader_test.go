package follow

import (
	"errors"
	"testing"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
)

// liveReaderAtOne returns a live reader of a stream that has read record 1, and a function that
// writes a record.
func liveReaderAtOne(t *testing.T, srv *redistest.Server) (s *followedStream, write func(n uint64)) {
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	log := client.Log("cm/feed")
	s = &followedStream{buffer: newBuffer(new(bufferBudget)), redis: log, copies: new(staleness.Source)}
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
		state, err := s.redis.Epoch().State(ctx)
		if err == nil && newEpoch {
			state, err = s.redis.Epoch().Begin(ctx, state, redislog.Diverged)
		}
		err = errors.Join(err,
			s.redis.Epoch().FinishRecovery(ctx, state, nthID(n), redislog.Settings{Archive: "a", Commit: true}),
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
			srv := redistest.Start(t)
			log := streamtest.Committed(t, srv)
			s := &followedStream{buffer: newBuffer(new(bufferBudget)), redis: log.Redis, copies: new(staleness.Source)}
			empty := s.viewAfter(evtid.ID{})
			log.Append()
			last := log.Append()
			state := log.State()
			state.Published = evtid.ID{} // as it was when the epoch began
			s.restartAt(evtid.ID{}, state, 0)
			if changed(empty) {
				t.Error("the followers of an empty log were woken")
			}
			if trimmed {
				srv.Do("XTRIM", streamtest.Name.Key(), "MAXLEN", "1")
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
	srv := redistest.Start(t)
	log := streamtest.Committed(t, srv)
	s := &followedStream{buffer: newBuffer(new(bufferBudget)), redis: log.Redis, copies: new(staleness.Source)}
	first, deleted, last := log.Append(), log.Append(), log.Append()
	state := log.State()
	state.Published = first
	s.restartAt(first, state, 0)
	srv.Do("XDEL", streamtest.Name.Key(), deleted.Entry())
	if err := s.read(t.Context(), redislog.Watched{Committed: true, After: last.Entry()}); err != nil {
		t.Fatal(err)
	}
	if s.base != last {
		t.Errorf("the buffer claims all records after %q, want after %q", s.base, last)
	}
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
