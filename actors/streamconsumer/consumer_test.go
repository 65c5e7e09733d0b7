package streamconsumer

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
)

func validConfig() Config {
	return Config{
		Stream: "cm/feed", Group: "g", Name: "n",
		Handler: func(context.Context, evtlog.Delivery) error { return nil },
	}
}

func noDead(context.Context, ...evtlog.Field) (evtid.ID, error) { return evtid.ID{}, nil }

func TestDefaults(t *testing.T) {
	t.Parallel()
	given := validConfig()
	c := given.withDefaults()
	if c.Start != evtlog.FromOldest || c.Workers != 1 || c.FetchSize != 100 || c.Block != time.Second || c.MinIdle != 30*time.Second ||
		c.MaxDeliveries != 10 || c.RetryMin != time.Second || c.RetryMax != time.Minute || c.Logger == nil {
		t.Errorf("defaults = %+v", c)
	}
	if given.FetchSize != 0 || given.Logger != nil {
		t.Error("withDefaults changed the config it was given")
	}
	given.RetryMin, given.MaxDeliveries = time.Hour, -1
	if c := given.withDefaults(); c.RetryMax != time.Hour || c.MaxDeliveries != -1 {
		t.Errorf("RetryMax = %s, want RetryMin; MaxDeliveries = %d, want it kept", c.RetryMax, c.MaxDeliveries)
	}
}

func TestCheckNamesTheField(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		field  string
		change func(*Config)
	}{
		{"Stream", func(c *Config) { c.Stream = "" }},
		{"Stream", func(c *Config) { c.Stream = "no queue" }},
		{"Group", func(c *Config) { c.Group = "a:b" }},
		{"Name", func(c *Config) { c.Name = "a b" }},
		{"Name", func(c *Config) { c.Name = "member-1" }},
		{"Name", func(c *Config) { c.Name = "member-1000" }},
		{"Start", func(c *Config) { c.Start = 9 }},
		{"Handler", func(c *Config) { c.Handler = nil }},
		{"FetchSize", func(c *Config) { c.FetchSize = -1 }},
		{"FetchSize", func(c *Config) { c.FetchSize = maxFetchSize + 1 }},
		{"Name", func(c *Config) { c.Name, c.Ordered = "a", true }},
		{"Name", func(c *Config) { c.Name = orderedName }},
		{"Workers", func(c *Config) { c.Workers = -1 }},
		{"Workers", func(c *Config) { c.Workers, c.FetchSize = 11, 10 }},
		{"Workers", func(c *Config) { c.Workers, c.MaxDeliveries = 2, 1 }},
		{"Block", func(c *Config) { c.Block = time.Microsecond }},
		{"MinIdle", func(c *Config) { c.MinIdle = -time.Second }},
		{"RetryMin", func(c *Config) { c.RetryMin = 1 }},
		{"RetryMax", func(c *Config) { c.RetryMin, c.RetryMax = time.Minute, time.Second }},
	} {
		cfg := validConfig()
		c.change(&cfg)
		var rejected *evtlog.ConfigError
		if err := cfg.check(); !errors.As(err, &rejected) || rejected.Field != c.field || rejected.Reason == "" {
			t.Errorf("%v, want %s rejected", err, c.field)
		}
	}
	bad := validConfig()
	bad.Group = "a:b"
	if err := bad.check(); !errors.As(err, new(*keyspace.NameError)) {
		t.Errorf("%v hides its cause", err)
	}
	good := validConfig()
	good.Name = "member-1001"
	if err := good.check(); err != nil {
		t.Errorf("a valid config is rejected: %v", err)
	}
}

// Before it runs, and after, a Consumer replies and does nothing.
func TestIdleConsumer(t *testing.T) {
	t.Parallel()
	c, err := newConsumer(validConfig(), ports{dead: noDead})
	if err != nil {
		t.Fatal(err)
	}
	if c.Cancel(tid(1), nil) {
		t.Error("Cancel found a delivery")
	}
	if s := c.Stats(); s != (Stats{}) {
		t.Errorf("Stats = %+v", s)
	}
	if spec := c.Spec(); spec.Name != "n" || spec.Depth() != 0 {
		t.Errorf("Spec = %+v", spec)
	}
}

// The test is not parallel, because it counts the allocations of the whole process.
func TestConsumeAllocations(t *testing.T) {
	const records, limit = 5000, 8
	w := newWorld(t)
	w.append(records)
	var before, after runtime.MemStats
	start := sync.OnceFunc(func() { runtime.ReadMemStats(&before) }) // after the actor system, which allocates much
	m := w.start("a", func(context.Context, evtlog.Delivery) error {
		start()
		return nil
	})
	wait.For(t, "all acknowledgements", func() bool { return m.Stats().Acked == records })
	m.stop()
	runtime.ReadMemStats(&after)
	each := float64(after.Mallocs-before.Mallocs) / records
	t.Logf("%.1f allocations for each record", each)
	if each > limit {
		t.Errorf("the limit is %d", limit)
	}
}

// BenchmarkConsume is one member with a handler that does nothing, COUNT 100,
// every record acknowledged; records of an id field plus three fields with about
// 120 bytes. One operation is one record.
func BenchmarkConsume(b *testing.B) { consumeAll(b, func(*Config) {}) }

// BenchmarkConsumeTogether is the same with four workers.
func BenchmarkConsumeTogether(b *testing.B) { consumeAll(b, func(c *Config) { c.Workers = 4 }) }

func consumeAll(b *testing.B, change func(*Config)) {
	server := redistest.Start(b)
	client, err := redislog.Open(b.Context(), redislog.Config{URL: server.URL()})
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	stream := evtlog.StreamName("cm/feed")
	log := client.Log(stream)
	fill(b, log, b.N)
	var handled atomic.Int64
	done := make(chan struct{})
	cfg := Config{
		Stream: stream, Group: testGroup, Name: "a", Start: evtlog.FromOldest,
		Handler: func(context.Context, evtlog.Delivery) error {
			if handled.Add(1) == int64(b.N) {
				close(done)
			}
			return nil
		},
	}
	change(&cfg)
	c, err := New(cfg, log, func(context.Context, ...evtlog.Field) (evtid.ID, error) { return evtid.ID{}, nil })
	if err != nil {
		b.Fatal(err)
	}
	system := supervise.NewSystem(supervise.Config{})
	b.ReportAllocs()
	b.ResetTimer()
	if err := system.Start(b.Context(), c.Spec()); err != nil {
		b.Fatal(err)
	}
	<-done
	b.StopTimer()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "records/s")
	if err := system.Stop(b.Context()); err != nil {
		b.Fatal(err)
	}
	if left, err := log.Group(testGroup).Pending(context.Background(), evtid.ID{}, 10, "", 0); len(left) != 0 || err != nil {
		b.Fatalf("left pending: %v, %v", left, err)
	}
}

// fill appends n records of about 120 bytes.
func fill(b *testing.B, log *redislog.Log, n int) {
	writer, err := log.NewWriter(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	defer writer.Close()
	var minter evtid.Minter
	fields := []evtlog.Field{
		evtlog.F("event", "scored"),
		evtlog.F("game", "0123456789012345678901234567890123456789"),
		evtlog.F("payload", "01234567890123456789012345678901234567890123456789"),
	}
	ids := make([]evtid.ID, 0, 256)
	for n > 0 {
		ids = ids[:0]
		for range min(n, cap(ids)) {
			id, err := minter.Mint(time.Now().UnixMilli(), 0)
			if err != nil {
				b.Fatal(err)
			}
			writer.Append(id, fields)
			ids = append(ids, id)
		}
		if err := writer.Flush(); err != nil {
			b.Fatal(err)
		}
		for _, id := range ids {
			if err := writer.ReceiveAppend(id); err != nil {
				b.Fatal(err)
			}
		}
		n -= len(ids)
	}
}
