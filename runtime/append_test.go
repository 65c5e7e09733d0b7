package runtime

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/archiver"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// appendMethods contains a function for each append API. Each returns the ID of its last record.
var appendMethods = map[string]func(context.Context, *Stream) (evtid.ID, error){
	"Append":   func(ctx context.Context, s *Stream) (evtid.ID, error) { return s.Append(ctx, evtlog.F("n", "1")) },
	"Announce": func(ctx context.Context, s *Stream) (evtid.ID, error) { return s.Announce(ctx, "paid") },
	"AppendAtomic": func(ctx context.Context, s *Stream) (evtid.ID, error) {
		id, _, err := s.Key("ada").AppendAtomic(ctx, evtlog.Precondition{}, nil, nil)
		return id, err
	},
	"AppendBatch": func(ctx context.Context, s *Stream) (evtid.ID, error) {
		receipts, err := s.AppendBatch(ctx, make([][]evtlog.Field, 3)...)
		if len(receipts) == 0 || (err == nil) != (receipts[2].Err == nil) {
			return evtid.ID{}, errors.New("the receipts do not agree with the error")
		}
		return receipts[2].ID, err
	},
}

func wantInArchive(t *testing.T, store archive.Archive, what string, id evtid.ID, err error) {
	t.Helper()
	if err != nil {
		t.Errorf("%s: %v", what, err)
		return
	}
	for range store.Read(t.Context(), "q/s", archive.Range{After: id.Prev(), To: id}) {
		return
	}
	t.Errorf("%s has returned %s, which the archive lacks", what, id)
}

func TestCommitReturnsOnceTheArchiveHasTheRecord(t *testing.T) {
	t.Parallel()
	cfg := StreamConfig{Archive: archivetest.NewMemory(), Durability: Commit}
	srv, _, first := startWithStream(t, cfg)
	second := startOnServer(t, srv, cfg).Stream("q/s") // only one of the two archives
	ctx := wait.Context(t)
	var callers sync.WaitGroup
	for _, s := range []*Stream{first, second} {
		for name, appendTo := range appendMethods {
			callers.Go(func() {
				for range 15 {
					id, err := appendTo(ctx, s)
					wantInArchive(t, cfg.Archive, name, id, err)
				}
			})
		}
	}
	callers.Wait()
}

// beginAppend returns once the first append to s waits for the archive.
func beginAppend(ctx context.Context, t *testing.T, s *Stream, way string) (outcome <-chan error) {
	t.Helper()
	waiting := make(chan struct{})
	signal := sync.OnceFunc(func() { close(waiting) })
	s.waiters.Request = func(context.Context) bool {
		signal()
		return false
	}
	done := make(chan error, 1)
	go func() {
		_, err := appendMethods[way](ctx, s)
		done <- err
	}()
	wait.Receive(t, "the wait for the archive", waiting)
	return done
}

// createAndRejectAppends first stores the stream's settings and reserves IDs, without which Commit appends
// nothing. An append whose precondition fails does both, and writes no record.
func createAndRejectAppends(t *testing.T, s *Stream, store *archivetest.Memory) {
	t.Helper()
	_, _, err := s.AppendAtomic(wait.Context(t), evtlog.Precondition{IfLast: new(evtid.Max)}, nil)
	if !errors.As(err, new(*evtlog.ConflictError)) {
		t.Fatalf("got %v, want a conflict", err)
	}
	rejectAppends(store)
}

func TestCommitWritesNothingWithoutReservedIDs(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, _, s := startWithStream(t, StreamConfig{Archive: store, Durability: Commit})
	if err := s.Admin().Create(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	rejectAppends(store)
	for way, appendTo := range appendMethods {
		_, err := appendTo(wait.Context(t), s)
		if !errors.Is(err, evtlog.ErrUnavailable) || !errors.Is(err, errArchiveUnavailable) || errors.As(err, new(*evtlog.UncertainError)) {
			t.Errorf("%s returned %v, want a rejection that names the archive's error", way, err)
		}
		if err != nil && strings.Contains(err.Error(), "Redis") {
			t.Errorf("%s blames Redis for a failure of the archive: %v", way, err)
		}
	}
	if n := srv.Do("XLEN", s.name.Key()); n != ":0" {
		t.Errorf("Redis has %s records, want none", n)
	}
	store.SetHook(nil)
	appendOne(t, s)
}

// rejectAppends makes the archive fail like one on a full disk.
func rejectAppends(store *archivetest.Memory) {
	store.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.BeforeAppend {
			return errArchiveUnavailable
		}
		return nil
	})
}

func wantUncertain(t *testing.T, outcome <-chan error) *evtlog.UncertainError {
	t.Helper()
	err := wait.Receive(t, "the outcome", outcome)
	uncertain, ok := errors.AsType[*evtlog.UncertainError](err)
	if !ok {
		t.Fatalf("the outcome is %v, want an uncertain one", err)
	}
	return uncertain
}

func TestCommitIsUncertainWhileTheArchiveIsUnavailable(t *testing.T) {
	t.Parallel()
	for way := range appendMethods {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			store := archivetest.NewMemory()
			_, _, s := startWithStream(t, StreamConfig{Archive: store, Durability: Commit})
			createAndRejectAppends(t, s, store)
			ctx, cancel := context.WithCancel(t.Context())
			outcome := beginAppend(ctx, t, s, way)
			wait.For(t, "the archiver to fail", func() bool { return s.archiver.Err() != nil })
			cancel()
			uncertain := wantUncertain(t, outcome)
			if !errors.Is(uncertain, errArchiveUnavailable) {
				t.Errorf("the error does not name the archive's: %v", uncertain)
			}
			if _, ok := errors.AsType[*evtlog.UncertainError](s.Resolve(ctx, uncertain.ID)); !ok {
				t.Error("Resolve has an outcome, and the archive lacks the record")
			}
			store.SetHook(nil)
			wantInArchive(t, store, "Resolve", uncertain.ID, s.Resolve(wait.Context(t), uncertain.ID))
		})
	}
}

// The append must return even though its context has no deadline and no later record moves the
// watermark past the lost record.
func TestCommitDoesNotHangIfRedisLosesTheRecord(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, _, s := startWithStream(t, StreamConfig{Archive: store, Durability: Commit})
	createAndRejectAppends(t, s, store)
	outcome := beginAppend(t.Context(), t, s, "Append")
	srv.Do("FLUSHALL")
	lost := wantUncertain(t, outcome).ID
	store.SetHook(nil)
	appendOne(t, s)
	if _, ok := errors.AsType[*evtlog.RejectedError](s.Resolve(wait.Context(t), lost)); !ok {
		t.Error("the lost record is not rejected after the archive has passed it")
	}
}

// A batch in flight can still reach the archive after Redis has lost the record and accepted a
// later one, so Resolve cannot decide from Redis alone.
func TestResolveWithCommitWaitsForBatchInFlight(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, _, s := startWithStream(t, StreamConfig{Archive: store, Durability: Commit})
	createAndRejectAppends(t, s, store)
	outcome := beginAppend(t.Context(), t, s, "Append")
	srv.Do("FLUSHALL")
	lost := wantUncertain(t, outcome).ID
	srv.Do("XADD", s.name.Key(), lost.Next().Entry(), "n", "2")
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, ok := errors.AsType[*evtlog.UncertainError](s.Resolve(ctx, lost)); !ok {
		t.Error("Resolve has an outcome before the archive has passed the ID")
	}
}

func TestStopEndsTheWaitOfCommit(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	_, rt, s := startWithStream(t, StreamConfig{Archive: store, Durability: Commit})
	createAndRejectAppends(t, s, store)
	outcome := beginAppend(t.Context(), t, s, "Append")
	_ = rt.Stop(t.Context())
	if err := wantUncertain(t, outcome); !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("the error does not name the stop: %v", err)
	}
}

var errArchiveUnavailable = errors.New("the archive is unavailable")

func makeUnavailable(store *archivetest.Memory) {
	store.SetHook(func(context.Context, archivetest.Step) error { return errArchiveUnavailable })
}

func wantArchivedAtStop(t *testing.T, rt *Runtime, store archive.Archive) {
	t.Helper()
	ids := appendSized(t, rt.Stream("q/s"), 50, 1)
	if err := rt.Stop(t.Context()); err != nil {
		t.Error(err)
	}
	if w, err := store.Watermark(t.Context(), "q/s"); err != nil || w != ids[49] {
		t.Errorf("archived through %q, want %s: %v", w, ids[49], err)
	}
}

func TestStopArchivesTheRest(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]Durability{"commit": Commit, "batch": Batch(1000)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := StreamConfig{Name: "q/s", Archive: archivetest.NewMemory(), Durability: durability}
			srv, holder, log := startWithStream(t, s)
			if err := log.ArchiveAndTrim(t.Context()); err != nil { // takes the lease
				t.Fatal(err)
			}
			standby := startOnServer(t, srv, s)
			wantArchivedAtStop(t, standby, s.Archive)
			wantArchivedAtStop(t, holder, s.Archive)
		})
	}
}

func TestStopReportsRecordsThatAreNotArchived(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	_, rt, log := startWithStream(t, StreamConfig{Archive: store, Durability: Batch(10_000)})
	makeUnavailable(store)
	id := appendOne(t, log)
	var archiveErr *archiver.ArchiveError
	if err := rt.Stop(t.Context()); !errors.As(err, &archiveErr) || archiveErr.Oldest != id {
		t.Errorf("Stop returned %v", err)
	}
}

func TestReadsFromRedisWhileTheArchiveIsUnavailable(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, writer, log := startWithStream(t, StreamConfig{Archive: store, Durability: Batch(10_000), Retention: evtlog.KeepLast(15)})
	ids := appendSized(t, log, 20, 1)
	if err := errors.Join(log.ArchiveAndTrim(t.Context()), writer.Stop(t.Context())); err != nil {
		t.Fatal(err)
	}
	rt := startOnServer(t, srv, StreamConfig{Name: "q/s", ReadOnly: true, Archive: store})
	makeUnavailable(store)
	want := func(what string, after evtid.ID, ids []evtid.ID, wantErr error) {
		if got, err := readIDs(t, rt.Stream("q/s"), evtlog.Window{After: after}); !errors.Is(err, wantErr) || !slices.Equal(got, ids) {
			t.Errorf("%s: %d records, %v; want %d, %v", what, len(got), err, len(ids), wantErr)
		}
	}
	want("in redis", ids[9], ids[10:], nil)
	want("trimmed", ids[2], nil, errArchiveUnavailable)
	srv.Do("XTRIM", log.name.Key(), "MAXLEN", "5")
	want("trimmed by another program", ids[9], nil, errArchiveUnavailable)
}

func TestReadWithoutTheArchiveReportsOnlyRealGaps(t *testing.T) {
	t.Parallel()
	archived := StreamConfig{Name: "q/s", Archive: archivetest.NewMemory(), Durability: Batch(10_000)}
	srv, writer, log := startWithStream(t, archived)
	ids := appendSized(t, log, 3, 1)
	if err := writer.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	rt := startOnServer(t, srv, StreamConfig{Name: "q/s", ExternalArchive: true})
	log = rt.Stream("q/s")
	want := func(what string, wantErr error) {
		for _, after := range []evtid.ID{{}, archivetest.ID(1)} {
			for _, reverse := range []bool{false, true} {
				if got, err := readIDs(t, log, evtlog.Window{After: after, Reverse: reverse}); !errors.Is(err, wantErr) || err == nil && len(got) != len(ids) {
					t.Errorf("%s: read after %q, reverse %t: %d records, %v", what, after, reverse, len(got), err)
				}
			}
			for _, err := range log.Follow(t.Context(), after) {
				if !errors.Is(err, wantErr) {
					t.Errorf("%s: follow after %q: %v", what, after, err)
				}
				break
			}
		}
	}
	want("nothing trimmed", nil)
	srv.Do("XTRIM", log.name.Key(), "MAXLEN", "2")
	want("trimmed by another program", evtlog.ErrUnreachable)
	srv.Do("DEL", log.name.Key())
	appendOne(t, log)
	startOnServer(t, srv, archived) // recovers the stream
	want("deleted", evtlog.ErrUnreachable)
}
