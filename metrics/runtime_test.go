package metrics_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/metrics"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// busyRuntime returns the registry of a runtime that has done a bit of everything, once it has all its series.
func busyRuntime(t *testing.T) *prometheus.Registry {
	t.Helper()
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis:   runtime.Redis{URL: redistest.Start(t).URL()},
		Streams: []runtime.StreamConfig{{Name: "cm/feed", Retention: evtlog.KeepLast(5), Archive: archivetest.NewMemory(), Durability: runtime.Commit, Expire: time.Hour}},
		Consumers: []fixture.Consumer{{
			Stream: "cm/feed", Group: "notify", ConsumerConfig: runtime.ConsumerConfig{Name: "m", MaxDeliveries: 2, RetryMin: time.Millisecond, RetryMax: time.Millisecond},
			Handler: func(_ context.Context, d evtlog.Delivery) error {
				if n, _ := d.Get("n"); n == "3" {
					return errors.New("declined")
				}
				return nil
			},
		}, {
			Stream: "cm/feed", Group: "remind", ConsumerConfig: runtime.ConsumerConfig{Name: "m", Delay: 59 * time.Minute},
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := rt.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.New(rt))
	calls, restarted := 0, make(chan struct{})
	if err := rt.Go("history", func(ctx context.Context) error { // a component of the stream has this name too
		calls++
		if calls == 1 {
			return errors.New("the first call fails")
		}
		close(restarted)
		<-ctx.Done()
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	wait.Receive(t, "the restart of the program", restarted)
	for n := range 10 {
		if _, err := rt.Stream("cm/feed").Append(t.Context(), evtlog.F("n", fmt.Sprint(n))); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(rt.Drain(t.Context()), rt.Stream("cm/feed").ArchiveAndTrim(t.Context())); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the consumer to count its acknowledgements", func() bool { return rt.Consumers()[0].Stats().Acked >= 10 })
	counters, err := entity.Start(t.Context(), evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "cm/counters"}), entity.Config[int, int]{Apply: func(sum *int, n int) { *sum += n }})
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := counters.State(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	if problems, err := testutil.GatherAndLint(registry); err != nil || len(problems) > 0 {
		t.Errorf("lint: %v, %v", problems, err)
	}
	waitForSeries(t, registry, "evtlog_tier_up{redis}", "evtlog_tier_up{archive}", "evtlog_stream_length{cm/feed}",
		"evtlog_group_lag{notify,cm/feed}", "evtlog_dead_letters_open{cm/feed}")
	return registry
}

// waitForSeries scrapes until the reads in the background have given some series.
func waitForSeries(t *testing.T, registry *prometheus.Registry, series ...string) (values map[string]float64) {
	t.Helper()
	wait.For(t, fmt.Sprint(series), func() bool {
		values = scrape(t, registry)
		return !slices.ContainsFunc(series, func(name string) bool { _, ok := values[name]; return !ok })
	})
	return values
}

// scrape returns the value of each series.
func scrape(t *testing.T, registry *prometheus.Registry) map[string]float64 {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	values := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			var labels []string
			for _, l := range m.GetLabel() {
				labels = append(labels, l.GetValue())
			}
			value := m.GetGauge().GetValue() + m.GetCounter().GetValue() + float64(m.GetSummary().GetSampleCount())
			values[f.GetName()+"{"+strings.Join(labels, ",")+"}"] = value
		}
	}
	return values
}

func TestRuntimeMetrics(t *testing.T) {
	t.Parallel()
	registry := busyRuntime(t)
	var got map[string]float64
	wait.For(t, "a scrape without a read that has timed out", func() bool {
		got = scrape(t, registry)
		return got["evtlog_tier_up{redis}"] == 1 && got["evtlog_tier_up{archive}"] == 1 && got["evtlog_scrape_errors{}"] == 0
	})
	for name, want := range map[string]float64{
		"evtlog_events_published_total{cm/feed}":                  10,
		"evtlog_acked_total{notify,cm/feed}":                      10,
		"evtlog_redelivered_total{retry,notify,cm/feed}":          1, // the second failure was the last attempt
		"evtlog_dead_lettered_total{notify,cm/feed}":              1,
		"evtlog_process_duration_seconds{notify,cm/feed}":         11,
		"evtlog_group_lag{notify,cm/feed}":                        0,
		"evtlog_group_pending{notify,cm/feed}":                    0,
		"evtlog_group_lag{remind,cm/feed}":                        0,
		"evtlog_group_not_due{remind,cm/feed}":                    10,
		"evtlog_group_oldest_pending_age_seconds{remind,cm/feed}": 0,
		"evtlog_stream_length{cm/feed}":                           5,
		"evtlog_archive_watermark_age_seconds{cm/feed}":           0,
		"evtlog_archived_records_total{cm/feed}":                  10,
		"evtlog_trimmed_total{cm/feed}":                           5,
		"evtlog_lost_ranges_total{,cm/feed}":                      0,
		"evtlog_lost_ranges_total{notify,cm/feed}":                0,
		"evtlog_actor_restarts_total{consumer}":                   0,
		"evtlog_actor_restarts_total{task/history}":               1,
		"evtlog_entities_active{cm/counters}":                     1,
		"evtlog_entities_blocked{cm/counters}":                    0,
		"evtlog_entities_broken{cm/counters}":                     0,
		"evtlog_entity_failed_rebuilds_total{cm/counters}":        0,
		"evtlog_entity_deadlines_pending{cm/counters}":            0,
		"evtlog_entity_deadlines_overdue{cm/counters}":            0,
		"evtlog_entity_evaluating{cm/counters}":                   0,
		"evtlog_entity_evaluations_total{cm/counters}":            0,
		"evtlog_entity_calls_total{accepted,cm/counters}":         1,
		"evtlog_scrape_errors{}":                                  0,
		"evtlog_components{failed}":                               0,
		"evtlog_publish_errors_total{rejected,cm/feed}":           0,
	} {
		if value, ok := got[name]; !ok || value != want {
			t.Errorf("%s is %v, want %v", name, value, want)
		}
	}
	if t.Failed() {
		t.Log(got)
	}
}

// Test Redis servers have persistence disabled. The runtime warns about that before the collector
// exists.
func TestStartupWarningsAreReported(t *testing.T) {
	t.Parallel()
	want := `
# HELP evtlog_redis_warnings Number of unsafe Redis settings detected.
# TYPE evtlog_redis_warnings gauge
evtlog_redis_warnings 1
`
	if err := testutil.GatherAndCompare(prometheusOf(emptyRuntime(t)), strings.NewReader(want), "evtlog_redis_warnings"); err != nil {
		t.Error(err)
	}
}

func TestLabelsAreBounded(t *testing.T) {
	t.Parallel()
	cfg := fixture.Process{Redis: runtime.Redis{URL: redistest.Start(t).URL()}}
	for n := range 2 * 200 {
		cfg.Streams = append(cfg.Streams, runtime.StreamConfig{Name: evtlog.StreamName(fmt.Sprintf("q/s%04d", n)), ReadOnly: true})
	}
	rt, err := fixture.StartForTest(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(context.Background())
	n, err := testutil.GatherAndCount(prometheusOf(rt), "evtlog_events_published_total")
	if err != nil || n != 200+1 {
		t.Errorf("%d series, %v", n, err)
	}
}

func prometheusOf(rt *runtime.Runtime) *prometheus.Registry {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.New(rt))
	return registry
}

func emptyRuntime(t *testing.T) *runtime.Runtime {
	t.Helper()
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{Redis: runtime.Redis{URL: redistest.Start(t).URL()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt
}

func TestBucketMetricsTrackFailureAndUpload(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "bucket")
	store, _ := history.New(archivetest.NewMemory(), history.Config{Bucket: dir, UploadEvery: 50 * time.Millisecond})
	rt := evtlogtest.Start(t, runtime.Config{})
	feed := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "cm/feed", Archive: store, Durability: runtime.Commit})
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.New(rt))
	positive := func(name string) bool {
		families, _ := registry.Gather()
		for _, f := range families {
			if f.GetName() == name {
				return f.GetMetric()[0].GetGauge().GetValue() > 0
			}
		}
		return false
	}
	os.Remove(dir)
	feed.Append(t.Context(), evtlog.F("n", "1"))
	wait.For(t, "the failure", func() bool { return positive("evtlog_history_failing") })
	os.Mkdir(dir, 0o700)
	wait.For(t, "the upload", func() bool {
		return !positive("evtlog_history_failing") && positive("evtlog_bucket_bytes") && positive("evtlog_bucket_uploaded_timestamp_seconds")
	})
}

// hangingArchive has a Watermark that ignores its context while hangs is true, and fails once released is closed.
type hangingArchive struct {
	archive.Archive
	hangs    atomic.Bool
	released chan struct{}
}

func (a *hangingArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (evtlog.ID, error) {
	if a.hangs.Load() && stream == stream.Owner().Writers() { // the first append tries to reserve IDs, with a timeout
		<-ctx.Done()
		return evtlog.ID{}, ctx.Err()
	}
	if a.hangs.Load() {
		<-a.released
		return evtlog.ID{}, errors.New("unavailable")
	}
	return a.Archive.Watermark(ctx, stream)
}

func TestScrapeDuringOutageDoesNotBlockOrLoseSeries(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	store := &hangingArchive{Archive: archivetest.NewMemory(), released: make(chan struct{})}
	release := sync.OnceFunc(func() { close(store.released) })
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis:     runtime.Redis{URL: redis.URL()},
		Streams:   []runtime.StreamConfig{{Name: "cm/feed", Archive: store, Durability: runtime.Batch(10_000)}},
		Consumers: []fixture.Consumer{{Stream: "cm/feed", Group: "g", Handler: func(context.Context, evtlog.Delivery) error { return nil }}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(t.Context())
	defer release()
	registry := prometheusOf(rt)
	before := waitForSeries(t, registry, "evtlog_tier_up{redis}", "evtlog_tier_up{archive}", "evtlog_group_lag{g,cm/feed}",
		"evtlog_archive_watermark_age_seconds{cm/feed}", "evtlog_dead_letters_open{cm/feed}")
	until := func(series string, done func(float64) bool) {
		t.Helper()
		wait.For(t, series, func() bool {
			now := scrape(t, registry)
			for name := range before {
				if _, ok := now[name]; !ok {
					t.Fatalf("%s has vanished", name)
				}
			}
			return done(now[series])
		})
	}

	store.hangs.Store(true)
	if _, err := rt.Stream("cm/feed").Append(t.Context(), evtlog.F("n", "1")); err != nil {
		t.Fatal(err)
	}
	until("evtlog_stream_length{cm/feed}", func(length float64) bool { return length == 1 })
	release()
	until("evtlog_tier_up{archive}", func(up float64) bool { return up == 0 })
	store.hangs.Store(false)
	until("evtlog_tier_up{archive}", func(up float64) bool { return up == 1 })
	if err := rt.Stream("cm/feed").ArchiveAndTrim(wait.Context(t)); err != nil {
		t.Fatal(err)
	}

	redis.Kill()
	until("evtlog_tier_up{redis}", func(up float64) bool { return up == 0 })
	until("evtlog_scrape_errors{}", func(failed float64) bool { return failed >= 3 })
	until("evtlog_publish_errors_total{unsent,cm/feed}", func(unsent float64) bool {
		brief, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		_, _ = rt.Stream("cm/feed").Append(brief, evtlog.F("n", "2"))
		return unsent > 0
	})
	redis.Restart()
	until("evtlog_tier_up{redis}", func(up float64) bool { return up == 1 })
}

func TestRecoveryMetrics(t *testing.T) {
	t.Parallel()
	redis, store := redistest.Start(t), archivetest.NewMemory()
	rt, err := runtime.Start(t.Context(), runtime.Config{Redis: runtime.Redis{URL: redis.URL()}, Archive: store})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(t.Context())
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.New(rt))
	feed := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "cm/feed", Durability: runtime.Commit})
	if _, err := feed.Append(t.Context(), evtlog.F("n", "1")); err != nil {
		t.Fatal(err)
	}
	await := func(waiting, matched, restored float64) {
		t.Helper()
		wait.For(t, fmt.Sprintf("%v waiting, %v matched and %v restored", waiting, matched, restored), func() bool {
			got := scrape(t, registry)
			return got["evtlog_stream_recovering{cm/feed}"] == waiting &&
				got["evtlog_recoveries_total{matched,cm/feed}"] == matched && got["evtlog_recoveries_total{restored,cm/feed}"] == restored
		})
	}
	store.SetHook(func(context.Context, archivetest.Step) error { return errors.New("the archive is down") })
	redis.Do("FLUSHALL")
	await(1, 0, 0)
	store.SetHook(nil)
	await(0, 0, 1)
	redis.Do("HDEL", feed.Name().Prefix()+"epoch", "server") // ends the epoch, as a restart would
	evtlogtest.Records(t, feed)
	await(0, 1, 1)
}
