package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// The follower reads a backlog from the archive and Redis, reports that it is up to date, and then
// receives new records across disconnects.
func TestFollowReadsBacklogAndThenNewRecords(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{
		Redis:   runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{Name: "q/s", Retention: evtlog.KeepLast(5), Durability: runtime.Commit, Archive: archivetest.NewMemory()}},
	})
	ctx := testContext(t)
	log := rt.Stream("q/s")
	want := appendN(t, log, 20)
	if err := log.ArchiveAndTrim(ctx); err != nil {
		t.Fatal(err)
	}
	const skip, live = 3, 10
	next, caughtUp := skip, 0
	for page, err := range runtime.FollowPages(ctx, log, want[skip-1]) {
		if errors.Is(err, evtlog.ErrUnavailable) {
			continue // caused by CLIENT KILL below
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, rec := range page.Records {
			if rec.ID != want[next] {
				t.Fatalf("record %d is %s, want %s", next, rec.ID, want[next])
			}
			next++
		}
		if next == 20+live {
			break
		}
		if !page.UpToDate {
			continue
		}
		if caughtUp == 0 {
			caughtUp = next
		}
		if next%4 == 0 {
			srv.Do("CLIENT", "KILL", "TYPE", "normal")
		}
		want = append(want, appendN(t, log, 1)...)
	}
	if caughtUp != 20 {
		t.Errorf("up to date after record %d, want 20", caughtUp)
	}
}

// openStreamKeepingThree opens a stream that retains three records and has no archive.
func openStreamKeepingThree(t *testing.T) *runtime.Stream {
	t.Helper()
	rt := start(t, fixture.Process{
		Redis:   runtime.Redis{URL: redistest.Start(t).URL()},
		Streams: []runtime.StreamConfig{{Name: "q/s", Retention: evtlog.Keep{Last: 3, Exact: true}}},
	})
	return rt.Stream("q/s")
}

func appendN(t *testing.T, log *runtime.Stream, n int) (ids []evtid.ID) {
	t.Helper()
	for range n {
		id, err := log.Append(testContext(t))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	return ids
}

func TestIfLastWithoutTheArchiveNamesTheNextStep(t *testing.T) {
	t.Parallel()
	redis := runtime.Redis{URL: redistest.Start(t).URL()}
	open := func(cfg runtime.StreamConfig) *runtime.Stream {
		return start(t, fixture.Process{Redis: redis, Streams: []runtime.StreamConfig{cfg}}).Stream(cfg.Name)
	}
	log := open(runtime.StreamConfig{Name: "q/s", Retention: evtlog.Keep{Last: 1, Exact: true}, Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)})
	appendN(t, log, 3)
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	_, _, err := open(runtime.StreamConfig{Name: "q/s", ExternalArchive: true}).Key("new").AppendAtomic(testContext(t), evtlog.Precondition{IfLast: &evtlog.ID{}}, nil)
	if !errors.Is(err, evtlog.ErrUnreachable) || !strings.Contains(err.Error(), "set StreamConfig.Archive") {
		t.Errorf("got %v", err)
	}
}

// The records after the cursor were trimmed. Follow, ReadPage and Read must all report the same
// gap.
func TestFollowReportsAGap(t *testing.T) {
	t.Parallel()
	log := openStreamKeepingThree(t)
	ctx := testContext(t)
	ids := appendN(t, log, 10)
	if err := log.ArchiveAndTrim(ctx); err != nil {
		t.Fatal(err)
	}
	check := func(what string, err error) {
		t.Helper()
		var gap *evtlog.GapError
		if !errors.As(err, &gap) || gap.After != ids[0] || gap.To.Less(ids[6]) || !gap.To.Less(ids[7]) {
			t.Errorf("%s after %s, trimmed through %s: %v", what, ids[0], ids[6], err)
		}
	}
	var got []evtid.ID
	for rec, err := range log.Follow(ctx, ids[0]) {
		if err != nil {
			check("Follow", err)
			continue
		}
		got = append(got, rec.ID)
		if len(got) == 3 {
			break
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(ids[7:]) {
		t.Errorf("behind the gap came %v, want %v", got, ids[7:])
	}
	_, err := runtime.ReadPage(ctx, log, ids[0])
	check("ReadPage", err)
	for _, err := range log.Read(ctx, evtlog.Window{After: ids[0]}) {
		check("Read", err)
	}
	if page, err := runtime.ReadPage(ctx, log, evtid.ID{}); err != nil || len(page.Records) != 3 || !page.UpToDate {
		t.Errorf("from the beginning: %+v, %v", page, err)
	}
	if page, err := runtime.ReadPage(ctx, log, ids[6]); err != nil || len(page.Records) != 3 {
		t.Errorf("behind the newest trimmed record: %+v, %v", page, err)
	}
}

// While the follower is blocked, the test appends more records than the runtime buffers, and trims
// them. The reported gap must start after the last record that the follower received.
func TestFollowReportsAGapOfASlowReceiver(t *testing.T) {
	t.Parallel()
	log := openStreamKeepingThree(t)
	ctx := testContext(t)
	appendN(t, log, 1)
	var gap *evtlog.GapError
	var last evtid.ID
	var behind, kept []evtid.ID
	for rec, err := range log.Follow(ctx, evtid.ID{}) {
		switch {
		case errors.As(err, &gap):
			if gap.After != last {
				t.Errorf("after %s comes %v", last, gap)
			}
			continue
		case err != nil:
			t.Fatal(err)
		case last.IsZero():
			if _, err := log.AppendBatch(ctx, make([][]evtlog.Field, 10_000)...); err != nil {
				t.Fatal(err)
			}
			kept = appendN(t, log, 3)
			if err := log.ArchiveAndTrim(ctx); err != nil {
				t.Fatal(err)
			}
		case gap != nil:
			behind = append(behind, rec.ID)
		}
		last = rec.ID
		if last == kept[2] {
			break
		}
	}
	if gap == nil || !gap.To.Less(kept[0]) || fmt.Sprint(behind) != fmt.Sprint(kept) {
		t.Errorf("%v, and behind it %d records, want 3", gap, len(behind))
	}
}

func TestFollowEndsWithItsContext(t *testing.T) {
	t.Parallel()
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: redistest.Start(t).URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true}}})
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	pages := 0
	for page, err := range runtime.FollowPages(ctx, rt.Stream("q/s"), evtid.ID{}) {
		pages++
		if err != nil || !page.UpToDate || len(page.Records) > 0 {
			t.Errorf("an empty stream yields %+v, %v", page, err)
		}
		time.AfterFunc(50*time.Millisecond, cancel)
	}
	if pages != 1 {
		t.Errorf("an empty stream yields %d pages, want 1", pages)
	}
}

func TestFollowResumesAfterRedisRestart(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--appendonly", "yes", "--appendfsync", "always")
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}}})
	log := rt.Stream("q/s")
	want := appendN(t, log, 1)
	outages := 0
	var got []evtid.ID
	for rec, err := range log.Follow(testContext(t), evtid.ID{}) {
		switch {
		case errors.Is(err, evtlog.ErrUnavailable):
			outages++
			if outages == 1 {
				srv.Restart()
				want = append(want, appendN(t, log, 1)...)
			}
			continue
		case err != nil:
			t.Fatal(err)
		}
		got = append(got, rec.ID)
		if len(got) == 1 {
			srv.Kill()
		}
		if len(got) == 2 {
			break
		}
	}
	if outages == 0 || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%d outages reported, got %v, want %v", outages, got, want)
	}
}

// Each trim removes only records that the follower has already received, so no gap may be reported.
func TestFollowIgnoresTrimOfReceivedRecords(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	archived := runtime.StreamConfig{Name: "q/s", Retention: evtlog.KeepLast(1), Durability: runtime.Batch(1000), Archive: archivetest.NewMemory()}
	archiver := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	writer := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ExternalArchive: true}}})
	reader := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true}}})
	ctx := testContext(t)
	log := writer.Stream("q/s")
	appendN(t, log, 1)
	seen := 0
	for _, err := range reader.Stream("q/s").Follow(ctx, evtid.ID{}) {
		if err != nil {
			t.Fatal(err)
		}
		seen++
		if seen == 5 {
			break
		}
		// The archiver runs only here, so that it archives what was yielded, and no more.
		s, err := archiver.Open(ctx, archived)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.ArchiveAndTrim(ctx), s.Close(ctx)); err != nil {
			t.Fatal(err)
		}
		appendN(t, log, 1)
		srv.Do("XTRIM", "emq:{q}:stream:s", "MAXLEN", "=", "1")
	}
}

// Followers of three streams join while the live reader is already waiting for other streams. Each
// follower must receive every record.
func TestFollowersShareAConnection(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	streams := []runtime.StreamConfig{{Name: "q/a"}, {Name: "q/b"}, {Name: "r/c"}}
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: streams})
	const followers, records = 10, 50
	ctx := testContext(t)
	var done sync.WaitGroup
	for _, s := range streams {
		log := rt.Stream(s.Name)
		ids := appendN(t, log, 1)
		var ready sync.WaitGroup
		got := make([][]evtid.ID, followers)
		for i := range followers {
			ready.Add(1)
			done.Go(func() {
				for rec, err := range log.Follow(ctx, evtid.ID{}) {
					if err != nil {
						t.Errorf("follower %d of %s: %v", i, s.Name, err)
						return
					}
					got[i] = append(got[i], rec.ID)
					if len(got[i]) == 1 {
						ready.Done()
					}
					if len(got[i]) == 1+records {
						return
					}
				}
			})
		}
		ready.Wait()
		done.Go(func() { ids = append(ids, appendN(t, log, records)...) })
		defer func() {
			for i := range got {
				if fmt.Sprint(got[i]) != fmt.Sprint(ids) {
					t.Errorf("follower %d of %s: %d records, not those appended", i, s.Name, len(got[i]))
				}
			}
		}()
	}
	done.Wait()
	n := 0
	wait.For(t, "a watcher", func() bool { // it connects again for each new stream
		n = strings.Count(srv.Do("CLIENT", "LIST"), "watcher")
		return n > 0
	})
	if n != 1 {
		t.Errorf("%d connections watch the streams, want 1", n)
	}
}

// The proxy keeps closing all connections for at least two seconds and two dials.
func TestFollowBacksOffBetweenReconnects(t *testing.T) {
	t.Parallel()
	proxy := faultproxy.Start(t, redistest.Start(t).Addr)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: proxy.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true}}})
	ctx, cancel := context.WithCancel(testContext(t))
	before, began := proxy.Accepted(), time.Now()
	go func() {
		defer cancel()
		for ctx.Err() == nil && (proxy.Accepted() < before+2 || time.Since(began) < 2*time.Second) {
			proxy.CutAll()
		}
	}()
	for range rt.Stream("q/s").Follow(ctx, evtid.ID{}) { // yields only errors
	}
	seconds := time.Since(began).Seconds()
	if n := proxy.Accepted() - before; n < 2 || float64(n) > 40*seconds {
		t.Errorf("%d connections in %.1f s", n, seconds)
	}
}

// subscribers returns the number of subscribers to the queue's channel as a raw reply, such as
// ":1".
func subscribers(srv *redistest.Server, queue string) string {
	return srv.Do("PUBLISH", "emq:{"+queue+"}:events", "x")
}

// The subscriptions use a context that is never cancelled, so only Stop can end them.
func TestSubscriptionsEndWithTheRuntime(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	events, err := rt.Subscribe(context.Background(), "q")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := rt.Subscribe(context.Background(), "q"); err != nil {
		t.Fatal(err)
	}
	heard, ended := make(chan string, 1), make(chan error, 1)
	go func() {
		var last error
		for a, err := range events {
			last = err
			if err == nil {
				heard <- a.Event
			}
		}
		ended <- last
	}()
	if _, err := rt.Publish(testContext(t), "q", evtlog.Announcement{Event: "tick", Job: job}); err != nil {
		t.Fatal(err)
	}
	if got := <-heard; got != "tick" {
		t.Errorf("heard %q", got)
	}
	if err := rt.Stop(testContext(t)); err != nil {
		t.Fatal(err)
	}
	if err := wait.Receive(t, "the end of the subscription", ended); err != nil {
		t.Errorf("it ended with %v", err)
	}
	wait.For(t, "the end of both subscriptions, with and without a loop over it", func() bool { return subscribers(srv, "q") == ":0" })
}

// Cancelling the context must close a subscription even if the caller never iterates over it.
func TestSubscriptionWithoutALoopEndsWithItsContext(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	ctx, cancel := context.WithCancel(testContext(t))
	events, err := rt.Subscribe(ctx, "q")
	if err != nil {
		t.Fatal(err)
	}
	if got := subscribers(srv, "q"); got != ":1" {
		t.Fatalf("%s subscribers", got)
	}
	cancel()
	wait.For(t, "the end of the subscription", func() bool { return subscribers(srv, "q") == ":0" })
	for a, err := range events {
		t.Errorf("it yielded %+v, %v", a, err)
	}
}

func TestAnnouncementThatDoesNotParseHasItsName(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	events, err := rt.Subscribe(testContext(t), "q")
	if err != nil {
		t.Fatal(err)
	}
	next, stop := iter.Pull2(events)
	defer stop()
	for payload, want := range map[string]string{
		`{"event":"progress","progress":50}`:                    "progress",
		`{"event":"failed","say "hi"":"x"}`:                     "failed",
		`{"event":"scored","evt":"EVT0KHTOWnGLuC","prev":"41"}`: "scored",
		`{"event":"a\/b","n":1}`:                                "a/b",
		`{"event":"a\x"}`:                                       `a\x`,
		`no name`:                                               "",
	} {
		srv.Do("PUBLISH", "emq:{q}:events", payload)
		if a, err, _ := next(); err == nil || a.Event != want {
			t.Errorf("%s: %+v, %v; want the name %q and an error", payload, a, err, want)
		}
	}
}

func TestPublishRejectsPrevWithoutID(t *testing.T) {
	t.Parallel()
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: redistest.Start(t).URL()}})
	_, err := rt.Publish(testContext(t), "q", evtlog.Announcement{Event: "tick", Job: job, Prev: evtid.Max})
	if !errors.Is(err, evtlog.ErrBadField) {
		t.Errorf("got %v", err)
	}
}
