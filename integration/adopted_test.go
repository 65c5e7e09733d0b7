package integration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	tiers "github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// archiveAndExpectLength archives and trims a stream, and checks how many entries remain in Redis.
func archiveAndExpectLength(t *testing.T, s *runtime.Stream, want int64) {
	t.Helper()
	swept := s.ArchiveAndTrim(t.Context())
	if info, err := s.Admin().Info(t.Context()); errors.Join(swept, err) != nil || info.Length != want {
		t.Fatalf("%d entries stay, want %d: %v", info.Length, want, errors.Join(swept, err))
	}
}

func waitForHealthError(t *testing.T, rt *runtime.Runtime, text string) {
	t.Helper()
	wait.For(t, "health to say "+text, func() bool {
		for _, c := range rt.Health().Components {
			if c.State == notice.Degraded && strings.Contains(fmt.Sprint(c.Err), text) {
				return true
			}
		}
		return false
	})
}

// An adopted stream is a Redis stream that is opened under its plain Redis key, such as "orders".
// Other Redis clients may have written entries to it that evtlog cannot archive.
func TestAdoptedStreamKeepsEntriesThatCannotBeArchived(t *testing.T) {
	t.Parallel()
	srv, ctx := redistest.Start(t), testContext(t)
	const old, badID, large = "1690000000000-0", "1730000000001-5000000", "1730000000003-0"
	for _, id := range []string{old, "1730000000000-0", badID, "1730000000002-0", large, "*", "*"} {
		value := "small"
		if id == large {
			value = strings.Repeat("x", evtlog.MaxRecordBytes)
		}
		srv.Do("XADD", "orders", id, "v", value)
	}
	cfg := runtime.StreamConfig{Name: "orders", Archive: openArchiveFile(t), Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)}
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	if _, err := rt.Open(ctx, cfg); !strings.Contains(fmt.Sprint(err), "before 2024") {
		t.Fatalf("Open: %v", err)
	}
	srv.Do("XTRIM", "orders", "MINID", "1704067200000-0")
	orders, err := rt.Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	for i, id := range []string{badID, large} {
		archiveAndExpectLength(t, orders, int64(5-2*i))
		waitForHealthError(t, rt, "XDEL orders "+id)
		srv.Do("XDEL", "orders", id)
	}
	archiveAndExpectLength(t, orders, 1)
	if got := collect(t, orders, evtlog.Window{}); len(got) != 4 {
		t.Errorf("the log has %d records", len(got))
	}
}

func TestRetentionOfAnAdoptedStreamWaitsForOtherPrograms(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	for range 6 {
		srv.Do("XADD", "orders", "1730000000000-*", "v", "")
	}
	srv.Do("XGROUP", "CREATE", "orders", "mail", "0")
	srv.Do("XREADGROUP", "GROUP", "mail", "w", "COUNT", "4", "STREAMS", "orders", ">")
	srv.Do("XTRIM", "orders", "MAXLEN", "5") // the trimmed entry stays pending, but must not block retention
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "orders", Retention: evtlog.Keep{Last: 1, Exact: true}}}})
	orders := rt.Stream("orders")
	srv.Do("XACK", "orders", "mail", "1730000000000-1", "1730000000000-3")
	archiveAndExpectLength(t, orders, 4)
	waitForHealthError(t, rt, `"mail"`)
	srv.Do("XACK", "orders", "mail", "1730000000000-2")
	archiveAndExpectLength(t, orders, 2)
	srv.Do("XGROUP", "DESTROY", "orders", "mail")
	archiveAndExpectLength(t, orders, 1)
	wait.For(t, "health", func() bool { return rt.Health().OK() })

	srv.Do("SET", "orders:count", "6")
	if err := orders.Delete(t.Context()); err != nil || fmt.Sprint(srv.List("KEYS", "*orders*")) != "[orders:count]" {
		t.Errorf("Delete has left the keys %v: %v", srv.List("KEYS", "*orders*"), err)
	}
}

func TestDeleteKeepsRedisKeyOfAnotherType(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	srv.Do("HSET", "users", "ada", "1")
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "users", ReadOnly: true}}})
	if err := rt.Stream("users").Delete(t.Context()); err == nil || len(srv.List("KEYS", "users")) != 1 {
		t.Errorf("Delete has left the keys %v: %v", srv.List("KEYS", "users"), err)
	}
}

func TestAdoptedStreamIsReadByKey(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	for range 3 {
		srv.Do("XADD", "orders", "*", "key", "ada")
	}
	cfg := runtime.StreamConfig{Name: "orders", Archive: openArchiveFile(t), Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)}
	orders := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{cfg}}).Stream("orders")
	archiveAndExpectLength(t, orders, 1)
	if got := collect(t, orders.Key("ada"), evtlog.Window{}); len(got) != 3 {
		t.Errorf("the key has %d records", len(got))
	}
}

// The cluster rejects every command whose keys lie in two slots.
func TestAdoptedStreamInAllTiersOfACluster(t *testing.T) {
	t.Parallel()
	c, ctx := redistest.StartCluster(t, 2), testContext(t)
	store, err := tiers.New(openArchiveFile(t), tiers.Config{Bucket: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: c.URL()}})
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []evtlog.StreamName{"orders:v1", "{shop}:orders"} {
		s, err := rt.Open(ctx, runtime.StreamConfig{Name: name, Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)})
		must(s, err)
		for _, key := range []string{"ada", "bob", "cy"} {
			id, _, err := s.Key(key).AppendAtomic(ctx, evtlog.Precondition{IfLast: &evtlog.ID{}, IdempotencyKey: "once"}, []evtlog.Field{evtlog.F("v", "")})
			must(id, err)
		}
		archiveAndExpectLength(t, s, 1)
		fail := func(context.Context, evtlog.Delivery) error { return errors.New("no") }
		must(s.Group("late").Consume(ctx, fail, runtime.ConsumerConfig{Start: evtlog.FromOldest, MaxDeliveries: 1}))
		must(nil, rt.Drain(ctx))
		must(s.Erase(ctx, "ada"))
		if records, letters := collect(t, s, evtlog.Window{}), collect(t, s.Dead(), evtlog.Window{}); len(records) != 2 || len(letters) != 2 {
			t.Errorf("%s has %d records and %d dead letters", name, len(records), len(letters))
		}
		if _, err := s.Announce(ctx, "paid"); !strings.Contains(fmt.Sprint(err), "of the form queue/name") {
			t.Errorf("Announce: %v", err)
		}
	}
	if names, err := rt.List(ctx, ""); fmt.Sprint(names) != "[orders:v1 orders:v1.dead {shop}:orders {shop}:orders.dead]" {
		t.Errorf("List: %v, %v", names, err)
	}
}
