package integration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// startEmbedded starts a runtime in dir with the in-process Redis, and opens a stream.
func startEmbedded(t *testing.T, dir string) (*runtime.Runtime, *runtime.Stream) {
	t.Helper()
	redis := runtime.Redis{DialTimeout: time.Hour, CommandTimeout: time.Hour}
	rt, err := embedded.Start(testContext(t), dir, runtime.Config{Redis: redis})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	stream, err := rt.Open(testContext(t), runtime.StreamConfig{Name: "shop/orders"})
	if err != nil {
		t.Fatal(err)
	}
	return rt, stream
}

// This test exercises two limits of the in-process Redis. Filling the catch-up stream uses
// pipelines whose replies exceed the connection's buffers, and the maximum FetchSize passes 10,000
// IDs to the group's scripts.
func TestLaggingGroupCatchesUpOnInProcessRedis(t *testing.T) {
	t.Parallel()
	const records = 12_000
	dir := t.TempDir()
	rt, stream := startEmbedded(t, dir)
	record := []evtlog.Field{evtlog.F("p", strings.Repeat("x", 150))}
	if _, err := stream.AppendBatch(testContext(t), slices.Repeat([][]evtlog.Field{record}, records)...); err != nil {
		t.Fatal(err)
	}
	stop(t, rt)

	_, stream = startEmbedded(t, dir)
	for _, count := range []int{100, 10_000} {
		var mu sync.Mutex
		handled := map[evtlog.ID]bool{}
		handler := func(_ context.Context, d evtlog.Delivery) error {
			mu.Lock()
			defer mu.Unlock()
			handled[d.ID] = true
			return nil
		}
		cfg := runtime.ConsumerConfig{FetchSize: count, MinIdle: time.Hour}
		if _, err := stream.Group(fmt.Sprint("count", count)).Consume(testContext(t), handler, cfg); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "all records", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return len(handled) == records
		})
	}
}

// A script passes all fields of a record on the Lua stack.
func TestAtomicAppendWithTheMostFieldsOnInProcessRedis(t *testing.T) {
	t.Parallel()
	_, stream := startEmbedded(t, t.TempDir())
	widest := slices.Repeat([]evtlog.Field{evtlog.F("f", "v")}, evtlog.MaxFields)
	if _, _, err := stream.AppendAtomic(testContext(t), evtlog.Precondition{}, widest[:1], widest); err != nil {
		t.Fatal(err)
	}
	if got := collect(t, stream, evtlog.Window{}); len(got) != 2 || len(got[1].Fields) != evtlog.MaxFields {
		t.Errorf("the stream has %d records, or the second one lacks fields", len(got))
	}
}
