package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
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
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: sq, ReadOnly: true, Archive: store}},
	}).Stream(sq)
}

// useOnce opens a stream, has one record handled, and closes the stream during further appends.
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
	if <-waiting.Done(); stopConsumer {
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
	if err := useOnce(wait.Context(t), rt, runtime.StreamConfig{Name: sq}, false); err != nil {
		t.Fatal(err)
	}
	before, components := goleak.IgnoreCurrent(), len(rt.Health().Components)
	var all sync.WaitGroup
	for w := range workers {
		all.Go(func() {
			for i := range streams / workers {
				cfg := runtime.StreamConfig{Name: evtlog.StreamName(fmt.Sprintf("q/s%d-%d", w, i)), Retention: evtlog.KeepLast(10)}
				if w%2 == 0 {
					cfg.Archive = store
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
	cfg := runtime.StreamConfig{Name: sq, Archive: archivetest.NewMemory(), Durability: runtime.Batch(1000)}
	old := evtlogtest.Open(t, rt, cfg)
	id := appendN(t, old, 1)[0]
	for range old.Follow(ctx, evtid.ID{}) { // Close ends it
		if err := old.Close(ctx); err != nil {
			t.Fatal(err)
		}
	}
	s := evtlogtest.Open(t, rt, cfg)
	if w, err := s.Admin().Watermark(ctx); w != id || old.Close(ctx) != nil || rt.Stream(sq) != s {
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
	g := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: sq}).Group("g")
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
	srv, store, _ := wroteAndStopped(t, 20)
	changes := func() string {
		return regexp.MustCompile(`rdb_changes\w+:\d+`).FindString(srv.Do("INFO", "persistence"))
	}
	before := changes()
	s := readOnly(t, srv, store)
	if n, err := len(evtlogtest.Records(t, s)), s.Close(t.Context()); n != 20 || err != nil || before == "" || changes() != before {
		t.Errorf("%d records, %v; %s, then %s", n, err, before, changes())
	}
}
