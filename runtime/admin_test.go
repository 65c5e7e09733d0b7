package runtime

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/lossdetector"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func appendMany(t *testing.T, s *Stream, n int) (ids []evtid.ID) {
	t.Helper()
	for range n {
		ids = append(ids, appendOne(t, s))
	}
	return ids
}

// wantTrim trims, and checks the result and the number of records that Redis keeps.
func wantTrim(t *testing.T, s *Stream, keep evtlog.Keep, removed, left int64) {
	t.Helper()
	if got, err := s.Trim(wait.Context(t), keep); err != nil || got != removed {
		t.Fatalf("Trim(%+v) has removed %d records, %v; want %d", keep, got, err, removed)
	}
	wantLength(t, s, left)
}

func wantLength(t *testing.T, s *Stream, want int64) {
	t.Helper()
	if info, err := s.Admin().Info(t.Context()); err != nil || info.Length != want {
		t.Fatalf("Redis has %d records, %v; want %d", info.Length, err, want)
	}
}

func wantWholeLog(t *testing.T, s *Stream, want []evtid.ID) {
	t.Helper()
	var got []evtid.ID
	for r, err := range s.Read(wait.Context(t), evtlog.Window{}) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, r.ID)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the log has %v, want %v", got, want)
	}
}

// forbidLosses fails the test if the runtime reports a Lost or Recovered notice.
func forbidLosses(t *testing.T, rt *Runtime) {
	rt.observers.add(func(e notice.Notice) {
		switch e.(type) {
		case notice.Lost, notice.Recovered:
			t.Errorf("reported: %#v", e)
		}
	})
}

func TestTrimByLengthAndByAge(t *testing.T) {
	t.Parallel()
	srv, _, s := startWithStream(t, StreamConfig{})
	wantTrim(t, s, evtlog.KeepLast(1), 0, 0)
	old := archivetest.Records(1, 4)
	for _, r := range old {
		srv.Do("XADD", s.name.Key(), r.ID.Entry(), "id", r.ID.String())
	}
	ids := appendMany(t, s, 5)
	wantTrim(t, s, evtlog.KeepFor(time.Since(old[0].ID.Time())+24*time.Hour), 0, 9)
	wantTrim(t, s, evtlog.KeepFor(24*time.Hour), 4, 5)
	wantTrim(t, s, evtlog.KeepLast(2), 3, 2)
	wantTrim(t, s, evtlog.KeepLast(2), 0, 2)
	wait.For(t, "the records to age", func() bool { return time.Since(ids[4].Time()) > 10*time.Millisecond })
	wantTrim(t, s, evtlog.KeepFor(time.Millisecond), 2, 0)
}

func TestTrimArchivesFirstInWhicheverProcess(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, _, writer := startWithStream(t, StreamConfig{Archive: store, Durability: Batch(1000)})
	reader := startOnServer(t, srv, StreamConfig{Archive: store, ReadOnly: true}).Stream("q/s")
	var ids []evtid.ID
	for i, s := range []*Stream{writer, reader} {
		ids = append(ids, appendMany(t, writer, 10)...)
		wantTrim(t, s, evtlog.KeepLast(1), int64(9+i), 1)
		wantWholeLog(t, s, ids)
	}
}

func TestTrimRemovesNothingThatTheArchiveLacks(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, rt, writer := startWithStream(t, StreamConfig{Archive: store, Durability: Batch(10_000)})
	if err := writer.WaitArchived(wait.Context(t), appendMany(t, writer, 3)[2]); err != nil {
		t.Fatal(err)
	}
	if err := writer.ArchiveAndTrim(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	rejectAppends(store)
	appendMany(t, writer, 3)
	_ = rt.Stop(wait.Context(t)) // it cannot archive the rest

	older := archivetest.NewMemory()
	if _, err := older.Append(t.Context(), "q/s", evtid.ID{}, archivetest.Records(1, 1)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		cfg  StreamConfig
		want string
	}{
		{StreamConfig{ReadOnly: true, Archive: store}, errArchiveUnavailable.Error()},
		{StreamConfig{ReadOnly: true, Archive: older}, "this archive is outdated"},
		{StreamConfig{ReadOnly: true, Archive: archivetest.NewMemory()}, "this archive contains no records of the stream"},
		{StreamConfig{ReadOnly: true, ExternalArchive: true}, "open it with the archive that its writer uses"},
		{StreamConfig{ExternalArchive: true}, "an archive that this process does not use"},
	} {
		s := startOnServer(t, srv, c.cfg).Stream("q/s")
		if n, err := s.Trim(wait.Context(t), evtlog.KeepLast(1)); n != 0 || err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%d records removed, %v; want an error with %q", n, err, c.want)
		}
		wantLength(t, s, 6)
	}
}

// The wrong archive, such as that of a staging system, contains a stream with the same name and a
// newer record.
func TestTrimRejectsTheArchiveOfAnotherLog(t *testing.T) {
	t.Parallel()
	srv, rt, writer := startWithStream(t, StreamConfig{})
	ids := appendMany(t, writer, 3)
	if err := rt.Stop(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	other := archivetest.NewMemory()
	newer := evtlog.Record{ID: ids[2].Next(), Fields: []evtlog.Field{evtlog.F("of", "staging")}}
	if _, err := other.Append(t.Context(), "q/s", evtid.ID{}, []evtlog.Record{newer}); err != nil {
		t.Fatal(err)
	}
	s := startOnServer(t, srv, StreamConfig{ReadOnly: true, Archive: other}).Stream("q/s")
	if n, err := s.Trim(wait.Context(t), evtlog.KeepLast(1)); n != 0 || err == nil || !strings.Contains(err.Error(), "lacks record "+ids[0].String()) {
		t.Errorf("%d records removed, %v", n, err)
	}
	wantLength(t, s, 3)
	if published, err := s.redis.PublishedWatermark(t.Context()); err != nil || !published.IsZero() {
		t.Errorf("Redis has the watermark %s, %v; want none", published, err)
	}
}

func TestTrimWithoutAnArchiveSeesAnArchiverThatHasPublishedNothing(t *testing.T) {
	t.Parallel()
	_, _, s := startWithStream(t, StreamConfig{})
	appendMany(t, s, 2)
	if _, err := s.redis.Lease("archive").Acquire(t.Context(), "another process", time.Hour); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Trim(t.Context(), evtlog.KeepLast(1)); err == nil || !strings.Contains(err.Error(), "another process is archiving") {
		t.Errorf("the error is %v", err)
	}
	wantLength(t, s, 2)
}

func TestTrimRejectsTheZeroKeepADeadLetterStreamAndAClosedOne(t *testing.T) {
	t.Parallel()
	_, _, s := startWithStream(t, StreamConfig{})
	for _, keep := range []evtlog.Keep{evtlog.KeepLast(0), evtlog.KeepLast(-1), {Last: 1, For: time.Hour}} {
		if _, err := s.Trim(t.Context(), keep); !errors.As(err, new(*evtlog.ConfigError)) {
			t.Errorf("%+v: %v", keep, err)
		}
	}
	if _, err := s.Dead().Trim(t.Context(), evtlog.KeepLast(1)); !errors.Is(err, evtlog.ErrReadOnlyStream) {
		t.Errorf("a dead-letter stream: %v", err)
	}
	if err := s.Close(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Trim(t.Context(), evtlog.KeepLast(1)); !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("a closed stream: %v", err)
	}
}

func TestTrimOfAnAdoptedStreamNamesTheGroupThatHoldsIt(t *testing.T) {
	t.Parallel()
	srv, rt, _ := startWithStream(t, StreamConfig{})
	s, err := rt.Open(t.Context(), StreamConfig{Name: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	ids := appendMany(t, s, 5)
	srv.Do("XGROUP", "CREATE", "orders", "theirs", ids[1].Entry())
	removed, err := s.Trim(t.Context(), evtlog.KeepLast(1))
	if held, ok := errors.AsType[*redislog.HeldError](err); !ok || held.Group != "theirs" || removed != 2 {
		t.Errorf("%d records removed, %v", removed, err)
	}
	wantLength(t, s, 3)
}

// Another runtime trims while the writer appends and archives. The group is behind from the start.
func TestTrimInAnotherProcessIsNoLoss(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, rt, writer := startWithStream(t, StreamConfig{Archive: store, Durability: Commit})
	trimmer := startOnServer(t, srv, StreamConfig{Archive: store, ReadOnly: true})
	forbidLosses(t, rt)
	forbidLosses(t, trimmer)
	forbidLosses(t, startOnServer(t, srv, StreamConfig{ReadOnly: true}))
	ctx := wait.Context(t)
	trimmed := make(chan struct{})
	var handled sync.Map
	consumer, err := writer.Group("g").Consume(ctx, func(_ context.Context, d evtlog.Delivery) error {
		<-trimmed
		handled.Store(d.ID, true)
		return nil
	}, ConsumerConfig{FetchSize: 1})
	if err != nil {
		t.Fatal(err)
	}
	ids := appendMany(t, writer, 1)
	appending, done := context.WithCancel(ctx)
	var trims sync.WaitGroup
	trims.Go(func() {
		defer close(trimmed)
		for last := false; !last; wait.Pace(time.Millisecond) {
			last = appending.Err() != nil
			if _, err := trimmer.Stream("q/s").Trim(ctx, evtlog.KeepLast(1)); err != nil {
				t.Error(err)
			}
		}
	})
	for range 20 {
		ids = append(ids, appendMany(t, writer, 5)...)
		if err := writer.ArchiveAndTrim(ctx); err != nil && !errors.Is(err, evtlog.ErrStandby) {
			t.Error(err)
		}
	}
	done()
	trims.Wait()
	wantLength(t, writer, 1)
	if err := consumer.Drain(ctx); err != nil {
		t.Fatal(err)
	}
	for _, id := range ids {
		if _, ok := handled.Load(id); !ok {
			t.Errorf("the group has missed %s", id)
		}
	}
	wantWholeLog(t, writer, ids)
}

// The test runs the checks of the writer's loss detector itself, before and after each trim.
func TestTrimWithoutAnArchiveIsALossOnlyForAGroupThatIsBehind(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	writer, trimmer := startOnServer(t, srv, StreamConfig{}).Stream("q/s"), startOnServer(t, srv, StreamConfig{}).Stream("q/s")
	lost := make(chan notice.Lost, 10)
	observe := func(e notice.Notice) {
		if l, ok := e.(notice.Lost); ok {
			lost <- l
		}
	}
	writer.rt.observers.add(observe)
	detector := lossdetector.New("q/s", writer.redis, nil, observe)
	ctx := wait.Context(t)
	if _, err := writer.redis.Group("g").Create(ctx, redislog.Newest()); err != nil {
		t.Fatal(err)
	}
	var ids []evtid.ID
	for i := range 3 {
		ids = append(ids, appendMany(t, writer, 5)...)
		before := detector.Check(ctx)
		wantTrim(t, trimmer, evtlog.KeepLast(1), int64(4+min(i, 1)), 1)
		if err := errors.Join(before, detector.Check(ctx)); err != nil || len(lost) > 0 {
			t.Fatalf("%d losses were reported, %v", len(lost), err)
		}
	}
	handled := make(chan evtid.ID, len(ids))
	_, err := writer.Group("g").Consume(ctx, func(_ context.Context, d evtlog.Delivery) error {
		handled <- d.ID
		return nil
	}, ConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	if l := wait.Receive(t, "the report", lost); l.Group != "g" || l.To != ids[13] {
		t.Errorf("the report is %+v", l)
	}
	if id := wait.Receive(t, "the record that was kept", handled); id != ids[14] {
		t.Errorf("the group continues with %s, want %s", id, ids[14])
	}
}

// appendSized appends n records with a value of size bytes, and returns their IDs.
func appendSized(t *testing.T, log *Stream, n, size int) (ids []evtid.ID) {
	t.Helper()
	receipts, err := log.AppendBatch(t.Context(), slices.Repeat([][]evtlog.Field{{evtlog.F("v", strings.Repeat("x", size))}}, n)...)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

// readIDs returns the IDs of a window, and the error that ended the read.
func readIDs(t *testing.T, log *Stream, w evtlog.Window) (ids []evtid.ID, err error) {
	t.Helper()
	for r, err := range log.Read(t.Context(), w) {
		if err != nil {
			return ids, err
		}
		ids = append(ids, r.ID)
	}
	return ids, nil
}

func sentBytes(srv *redistest.Server) int {
	n, _ := strconv.Atoi(regexp.MustCompile(`total_net_output_bytes:(\d+)`).FindStringSubmatch(srv.Do("INFO", "stats"))[1])
	return n
}

func TestPageOfLargeRecordsFetchesLittle(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	// After small records, Redis also sends what fits into the buffers of the dropped connection.
	for small, limit := range map[int]int{0: 8e6, 200: 60e6} {
		srv, rt, _ := startWithStream(t, StreamConfig{})
		log, value := rt.newStream(t.Context(), StreamConfig{Name: "q/other"}, nil, nil), "x" // without components, so that only this test reads it
		for n := range small + 100 {
			if n == small {
				value = strings.Repeat("x", 1e6)
			}
			srv.Do("XADD", log.name.Key(), archivetest.ID(n+1).Entry(), "v", value)
		}
		before := sentBytes(srv)
		page, err := ReadPage(t.Context(), log, evtid.ID{})
		if sent := sentBytes(srv) - before; err != nil || len(page.Records) != small+2 || page.UpToDate || sent > limit {
			t.Errorf("after %d small records: redis sent %d bytes for a page of %d: %v", small, sent, len(page.Records), err)
		}
	}
}

// A page that reaches its byte limit contains fewer records than requested, which must not be
// mistaken for the end of the stream.
func TestMixedSizesAreReadAndTrimmedCompletely(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]StreamConfig{
		"live":     {},
		"archived": {Archive: archivetest.NewMemory(), Durability: Batch(10_000), Retention: evtlog.KeepLast(8)},
	} {
		t.Run(name, func(t *testing.T) {
			_, _, log := startWithStream(t, s)
			var want, followed []evtid.ID
			for page, err := range FollowPages(t.Context(), log, evtid.ID{}) {
				if err != nil {
					t.Fatal(err)
				}
				if want == nil {
					want = slices.Concat(appendSized(t, log, 1200, 1), appendSized(t, log, 12, 1e6), appendSized(t, log, 2, 1))
				}
				for _, r := range page.Records {
					followed = append(followed, r.ID)
				}
				if slices.Contains(followed, want[len(want)-1]) {
					break
				}
			}
			if !slices.Equal(followed, want) {
				t.Errorf("followed %d of %d records", len(followed), len(want))
			}
			for _, reverse := range []bool{false, true} {
				if got, err := readIDs(t, log, evtlog.Window{Reverse: reverse}); err != nil || !slices.Equal(got, want) {
					t.Errorf("reverse %t: read %d of %d records: %v", reverse, len(got), len(want), err)
				}
				slices.Reverse(want)
			}
			if err := log.ArchiveAndTrim(t.Context()); err != nil {
				t.Fatal(err)
			}
			if info, err := log.Admin().Info(t.Context()); err != nil || s.Archive != nil && info.Length != 8 {
				t.Errorf("%d records are in Redis: %v", info.Length, err)
			}
		})
	}
}
