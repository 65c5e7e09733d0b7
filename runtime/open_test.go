package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// readOnly opens q/s in a runtime of its own.
func readOnly(t *testing.T, srv *redistest.Server, store archive.Archive) *runtime.Stream {
	t.Helper()
	return start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: testStream, ReadOnly: true, Archive: store, ExternalArchive: store == nil}},
	}).Stream(testStream)
}

// useOnce opens a stream, waits until a consumer has handled a record, and closes the stream while
// appends may still be running.
func useOnce(ctx context.Context, rt *runtime.Runtime, cfg runtime.StreamConfig, stopConsumer bool) error {
	s, err := rt.Open(ctx, cfg)
	if err != nil {
		return err
	}
	waiting, handled := context.WithCancel(ctx)
	defer handled()
	c, err := s.Group("g").Consume(ctx, func(context.Context, evtlog.Delivery) error { handled(); return nil }, runtime.ConsumerConfig{})
	if err != nil {
		return err
	}
	var load sync.WaitGroup
	defer load.Wait()
	load.Go(func() {
		for range 5 {
			_, _ = s.Append(ctx)
		}
	})
	<-waiting.Done()
	if stopConsumer {
		err = c.Stop(ctx)
	}
	return errors.Join(err, s.Close(ctx), ctx.Err())
}

func TestOpenAndCloseLeakNothing(t *testing.T) { openAndClose(t, 100) }

func TestLongThousandStreamsLeakNothing(t *testing.T) {
	long.Test(t)
	openAndClose(t, 1000)
}

// openAndClose must not run in parallel, because it counts the goroutines of the process.
func openAndClose(t *testing.T, streams int) {
	const workers, pool = 25, 4
	srv, store := redistest.Start(t), archivetest.NewMemory()
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL(), PoolSize: pool}, Logger: slog.New(slog.DiscardHandler)})
	if err := useOnce(wait.Context(t), rt, runtime.StreamConfig{Name: testStream}, false); err != nil {
		t.Fatal(err)
	}
	before, components := goleak.IgnoreCurrent(), len(rt.Health().Components)
	var all sync.WaitGroup
	for w := range workers {
		all.Go(func() {
			for i := range streams / workers {
				cfg := runtime.StreamConfig{Name: evtlog.StreamName(fmt.Sprintf("q/s%d-%d", w, i)), Retention: evtlog.KeepLast(10)}
				if w%2 == 0 {
					cfg.Archive, cfg.Durability = store, runtime.Batch(10_000)
				}
				if err := useOnce(wait.Context(t), rt, cfg, i%2 == 0); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
	if s, c, h := rt.Streams(), rt.Consumers(), rt.Health(); len(s)+len(c) > 0 || len(h.Components) != components {
		t.Errorf("%d streams and %d consumers are left, and %+v", len(s), len(c), h)
	}
	wait.For(t, "only the pool is connected", func() bool { return strings.Count(srv.Do("CLIENT", "LIST"), "name=evtlog") <= pool })
	wait.For(t, "the goroutines end", func() bool { return goleak.Find(before) == nil })
}

func TestCloseArchivesAndTheStreamOpensAgain(t *testing.T) {
	t.Parallel()
	ctx, rt := wait.Context(t), evtlogtest.Start(t, runtime.Config{})
	cfg := runtime.StreamConfig{Name: testStream, Archive: archivetest.NewMemory(), Durability: runtime.Batch(1000)}
	old := evtlogtest.Open(t, rt, cfg)
	id := appendN(t, old, 1)[0]
	for range old.Follow(ctx, evtid.ID{}) { // Close ends it
		if err := old.Close(ctx); err != nil {
			t.Fatal(err)
		}
	}
	s := evtlogtest.Open(t, rt, cfg)
	if w, err := s.Admin().Watermark(ctx); w != id || old.Close(ctx) != nil || rt.Stream(testStream) != s {
		t.Errorf("the watermark is %s, %v; or a second Close has hit the new handle", w, err)
	}
	_, appendErr := old.Append(ctx)
	if _, err := old.Group("g").Consume(ctx, new(recorder).handle, runtime.ConsumerConfig{}); !errors.Is(err, evtlog.ErrStopped) || !errors.Is(appendErr, evtlog.ErrStopped) {
		t.Errorf("after Close: %v, and %v", err, appendErr)
	}
}

func TestDeletedGroupBeginsAgain(t *testing.T) {
	t.Parallel()
	ctx, rt := wait.Context(t), evtlogtest.Start(t, runtime.Config{})
	g := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: testStream}).Group("g")
	appendN(t, g.Stream(), 3)
	for range 2 {
		var l recorder
		if err := errors.Join(evtlogtest.Consume(t, g, l.handle, runtime.ConsumerConfig{}).Drain(ctx), g.Delete(ctx)); err != nil {
			t.Fatal(err)
		}
		if _, err := g.Lag(ctx); !errors.Is(err, evtlog.ErrNoGroup) || l.count() != 3 {
			t.Errorf("%d records were handled; after Delete: %v", l.count(), err)
		}
	}
}

func TestReadOnlyOpenChangesNothing(t *testing.T) {
	t.Parallel()
	srv, store, _ := writeAndStop(t, 20)
	changes := func() string {
		return regexp.MustCompile(`rdb_changes\w+:\d+`).FindString(srv.Do("INFO", "persistence"))
	}
	before := changes()
	s := readOnly(t, srv, store)
	if n, err := len(evtlogtest.Records(t, s)), s.Close(t.Context()); n != 20 || err != nil || before == "" || changes() != before {
		t.Errorf("%d records, %v; %s, then %s", n, err, before, changes())
	}
}

// A process that neither writes nor consumes reads and follows a stream from its
// first archived record on, and can neither append to it nor trim it.
func TestReadOnlyStream(t *testing.T) {
	t.Parallel()
	srv, arch, ids := writeAndStop(t, 20)
	reader := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true, Archive: arch}},
	})
	ctx := testContext(t)
	log := reader.Stream("q/s")
	var read []evtid.ID
	for rec, err := range log.Read(ctx, evtlog.Window{}) {
		if err != nil {
			t.Fatal(err)
		}
		read = append(read, rec.ID)
	}
	if !slices.Equal(read, ids) {
		t.Errorf("read %d of %d records", len(read), len(ids))
	}
	n := 0
	for _, err := range reader.Stream("q/s").Follow(ctx, evtid.ID{}) {
		if err != nil {
			t.Fatal(err)
		}
		n++
		if n == 20 {
			break
		}
	}
	if n != 20 {
		t.Errorf("followed %d of 20 records", n)
	}
	before := srv.Do("XINFO", "STREAM", "emq:{q}:stream:s")
	_, errAppend := log.Append(ctx)
	_, errBatch := log.AppendBatch(ctx, [][]evtlog.Field{{}}...)
	_, errAnnounce := log.Announce(ctx, "e")
	for what, err := range map[string]error{
		"Append": errAppend, "AppendBatch": errBatch, "Announce": errAnnounce,
		"Resolve": log.Resolve(ctx, ids[0]), "ArchiveAndTrim": log.ArchiveAndTrim(ctx),
	} {
		if !errors.Is(err, evtlog.ErrReadOnlyStream) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if after := srv.Do("XINFO", "STREAM", "emq:{q}:stream:s"); after != before {
		t.Errorf("the stream was %s and is %s", before, after)
	}
	if w, err := log.Admin().Watermark(ctx); err != nil || w != ids[19] {
		t.Errorf("watermark %s, %v", w, err)
	}
	if s := log.Admin().Stats(); s != (runtime.AppendStats{}) {
		t.Errorf("it counts %+v", s)
	}
	if lags, err := reader.Stream(testStream).Admin().Lags(ctx); err != nil || len(lags) != 0 {
		t.Errorf("lag %+v, %v", lags, err)
	}
	if !reader.Health().OK() {
		t.Errorf("health %+v", reader.Health())
	}
}

// A consumer must receive trimmed records from the archive even if no writer is running.
func TestConsumerOfReadOnlyStreamCatchesUpFromArchive(t *testing.T) {
	t.Parallel()
	srv, arch, _ := writeAndStop(t, 20)
	var l recorder
	start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true, Archive: arch}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: l.handle,
		}},
	})
	wait.For(t, "all are handled", func() bool { return l.count() == 20 })
}

// firstError iterates over seq and returns its first error, or nil.
func firstError[T any](seq iter.Seq2[T, error]) (err error) {
	for _, err = range seq {
		if err != nil {
			return err
		}
	}
	return err
}

func TestCallsAfterStopReturnErrStopped(t *testing.T) {
	t.Parallel()
	rt, log, ids := startWithArchivedRecords(t, 3, func(context.Context, evtlog.Delivery) error { return nil })
	ctx := testContext(t)
	if err := rt.Stop(ctx); err != nil {
		t.Fatal(err)
	}
	_, errAppend := log.Append(ctx)
	_, errBatch := log.AppendBatch(ctx, [][]evtlog.Field{{}}...)
	_, errAnnounce := log.Announce(ctx, "e")
	_, errInfo := log.Admin().Info(ctx)
	_, errLag := rt.Stream(testStream).Admin().Lags(ctx)
	_, errSeek := rt.Stream(testStream).Group("g").PlanSeek(ctx, evtid.ID{})
	_, errSubscribe := rt.Subscribe(ctx, "q")
	_, errPublish := rt.Publish(ctx, "q", evtlog.Announcement{Event: "e", Job: job})
	for what, err := range map[string]error{
		"Append": errAppend, "AppendBatch": errBatch, "Announce": errAnnounce, "Info": errInfo,
		"Lag": errLag, "Seek": errSeek, "Subscribe": errSubscribe, "Publish": errPublish,
		"Resolve": log.Resolve(ctx, ids[0]), "ArchiveAndTrim": log.ArchiveAndTrim(ctx), "Drain": rt.Drain(ctx), "Pause": rt.Stream(testStream).Group("g").Pause(ctx),
		"Read":   firstError(log.Read(ctx, evtlog.Window{})),
		"Follow": firstError(log.Follow(ctx, evtid.ID{})),
	} {
		if !errors.Is(err, evtlog.ErrStopped) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestResolveRejectsZeroID(t *testing.T) {
	t.Parallel()
	_, log, _ := startWithArchivedRecords(t, 1, func(context.Context, evtlog.Delivery) error { return nil })
	var rejected *evtid.ParseError
	if err := log.Resolve(testContext(t), evtid.ID{}); !errors.As(err, &rejected) || !errors.Is(err, evtid.ErrMalformed) {
		t.Errorf("Resolve of the zero ID: %v", err)
	}
}

// A program may give a Key to code that must not reach other keys or groups.
func TestKeyHasOnlyTheMethodsOfLog(t *testing.T) {
	t.Parallel()
	for method := range reflect.TypeFor[*runtime.Key]().Methods() {
		if _, ok := reflect.TypeFor[runtime.Log]().MethodByName(method.Name); !ok && method.Name != "Name" {
			t.Errorf("Key has the method %s, which Log lacks", method.Name)
		}
	}
}
