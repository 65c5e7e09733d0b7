package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// Parameters of the pipeline rows, which run writers, a consumer group, followers (callers of
// Follow) and the archiver together. bench/peers must use the same numbers of keys and followers.
const (
	pipelineEvents    = 64_000
	pipelineCallers   = 64
	pipelineKeys      = 10_000
	pipelineFollowers = 2
	// keptInRedis is the number of records that the stream's retention policy keeps in Redis.
	keptInRedis = 1000
)

func pipelineBenchmark() benchmark {
	plain := &side{measure: settled(measurePipeline(pipelineLoad{events: pipelineEvents, durability: runtime.Batch(batchRecords)}))}
	parquet := &side{measure: settled(measurePipeline(pipelineLoad{events: pipelineEvents, durability: runtime.Batch(batchRecords), parquet: true}))}
	synced := &side{measure: measureJetStream("jetstream-pipeline", "1s", pipelineEvents)}
	unsynced := &side{measure: measureJetStream("jetstream-pipeline", "default", pipelineEvents)}
	const against = "JetStream, both synced each second"
	return combinePairings(
		pairing{comparison{name: "pipeline", against: against, unit: "events/s", target: atLeast(1.6)}, plain, synced},
		pairing{comparison{name: "pipeline-parquet", against: against + "; it makes no Parquet", unit: "events/s", target: atLeast(0.9)}, parquet, synced},
		pairing{comparison{name: "pipeline-vs-default", against: "JetStream's default, synced each 2 minutes", unit: "events/s", informative: true}, plain, unsynced},
	)
}

// pipelineCommitBenchmark gives JetStream fewer events, so that both sides run for a few seconds.
func pipelineCommitBenchmark() benchmark {
	return comparison{
		name: "pipeline-commit", against: "JetStream, both sync each write", unit: "events/s", target: atLeast(2),
		limit:   measureJetStream("jetstream-pipeline", "always", 10_000),
		product: settled(measurePipeline(pipelineLoad{events: 32_000, durability: runtime.Commit})),
	}.asBenchmark()
}

// pipelineLoad contains the settings that differ between the pipeline rows.
type pipelineLoad struct {
	events     int
	durability runtime.Durability
	// parquet includes uploading the events to a local bucket.
	parquet bool
}

// measurePipeline appends webhook events, and measures the time until all events have reached an
// ordered group, the followers and the archive.
func measurePipeline(load pipelineLoad) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		e, err := e.withSyncedRedis()
		if err != nil {
			return sample{}, err
		}
		defer e.close()
		file, err := archivefile.Create(e.path("archive.db"))
		if err != nil {
			return sample{}, err
		}
		defer file.Close()
		var store archive.Archive = file
		if load.parquet {
			store, err = history.New(file, history.Config{Bucket: e.path("history")})
			if err != nil {
				return sample{}, err
			}
		}
		return e.runPipeline(ctx, store, load)
	}
}

func (e *env) runPipeline(ctx context.Context, store archive.Archive, load pipelineLoad) (sample, error) {
	name, events := streamOf("pipeline"), e.scale(load.events)
	var handled atomic.Int64
	rt, log, err := e.start(ctx, fixture.Process{
		Streams: []runtime.StreamConfig{{Name: name, Archive: store, Durability: load.durability, Retention: evtlog.KeepLast(keptInRedis)}},
		Consumers: []fixture.Consumer{{
			Stream: name, Group: "g", ConsumerConfig: runtime.ConsumerConfig{Ordered: true},
			Handler: func(context.Context, evtlog.Delivery) error {
				handled.Add(1)
				return nil
			},
		}},
	})
	if err != nil {
		return sample{}, err
	}
	defer e.stop(ctx, rt)
	webhooks() // generate the events before the measurement starts
	appendAll := func(ctx context.Context) error {
		err := distribute(events, pipelineCallers, func(_, n int) error {
			_, err := log.Append(ctx, keyedWebhook(n, keyOf(n, pipelineKeys))...)
			return err
		})
		if err != nil {
			return err
		}
		return runJobs(ctx, rt.Drain, func(ctx context.Context) error { return archiveAndUpload(ctx, log) })
	}
	jobs := []func(context.Context) error{appendAll}
	for range pipelineFollowers {
		jobs = append(jobs, func(ctx context.Context) error { return followAll(ctx, log, events) })
	}
	s, err := e.measure(events, func() error { return runJobs(ctx, jobs...) })
	if err != nil {
		return s, err
	}
	if handled.Load() != int64(events) {
		return s, fmt.Errorf("the group handled %d records of %d", handled.Load(), events)
	}
	return s, errors.Join(checkArchiveCount(ctx, store, name, events), checkBucketComplete(ctx, log))
}

// followAll follows a stream from its start until it has received n records.
func followAll(ctx context.Context, log *runtime.Stream, n int) error {
	got := 0
	for _, err := range log.Follow(ctx, evtlog.ID{}) {
		if err != nil {
			return err
		}
		got++
		if got == n {
			return nil
		}
	}
	return fmt.Errorf("a follower got %d records of %d: %w", got, n, ctx.Err())
}

// archiveAndUpload archives all records of the stream, and uploads them if the archive has a
// bucket.
func archiveAndUpload(ctx context.Context, log *runtime.Stream) error {
	if err := log.ArchiveAndTrim(ctx); err != nil {
		return err
	}
	if withBucket, ok := log.Admin().Archive().(*history.Archive); ok {
		return withBucket.Upload(ctx, log.Name())
	}
	return nil
}

// checkBucketComplete returns an error if the stream has a bucket that lacks its last record.
func checkBucketComplete(ctx context.Context, log *runtime.Stream) error {
	withBucket, ok := log.Admin().Archive().(*history.Archive)
	if !ok {
		return nil
	}
	last, err := log.Last(ctx)
	if err != nil {
		return err
	}
	uploaded, err := withBucket.Uploaded(ctx, log.Name())
	if err != nil {
		return err
	}
	if uploaded.Less(last) {
		return fmt.Errorf("the bucket ends at %s, and the stream at %s", uploaded, last)
	}
	return nil
}

// checkArchiveCount returns an error unless the archive contains exactly want records of the
// stream.
func checkArchiveCount(ctx context.Context, store archive.Archive, stream evtlog.StreamName, want int) error {
	held := 0
	for _, err := range store.Read(ctx, stream, archive.Range{}) {
		if err != nil {
			return err
		}
		held++
	}
	if held != want {
		return fmt.Errorf("the archive holds %d records of %d", held, want)
	}
	return nil
}

const (
	overloadSeconds = 60
	// unarchivedLimit is the number of bytes of records that Redis may hold beyond the retention
	// policy.
	unarchivedLimit = 256e6
	// lengthPollInterval is how often peakLengthUntil reads the stream's length.
	lengthPollInterval = 50 * time.Millisecond
)

// runOverload appends at full speed and measures the peak size of the stream in Redis, which must
// stay bounded even if the archiver cannot keep up.
func runOverload(ctx context.Context, e *env) ([]Row, error) {
	e, err := e.withSyncedRedis()
	if err != nil {
		return nil, err
	}
	defer e.close()
	store, err := archivefile.Create(e.path("archive.db"))
	if err != nil {
		return nil, err
	}
	defer store.Close()
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{
		{Name: streamOf("overload"), Archive: store, Durability: runtime.Batch(batchRecords), Retention: evtlog.KeepLast(keptInRedis)},
	}})
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	eventBytes, seconds := float64(webhookBytes()), e.scale(overloadSeconds)
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	var appended, longest int64
	err = runJobs(ctx,
		func(ctx context.Context) (err error) {
			appended, err = appendUntil(ctx, log, end)
			return err
		},
		func(ctx context.Context) (err error) {
			longest, err = peakLengthUntil(ctx, log, end)
			return err
		},
	)
	if err != nil {
		return nil, err
	}
	if err := log.ArchiveAndTrim(ctx); err != nil {
		return nil, err
	}
	if err := checkArchiveCount(ctx, store, log.Name(), int(appended)); err != nil {
		return nil, err
	}
	peak, err := e.redisInfo(ctx, "used_memory_peak")
	row := Row{
		Name: "overload", Against: "the retention + 256 MB", Unit: "MB of records in Redis",
		Product: float64(longest) * eventBytes / 1e6, Limit: (keptInRedis*eventBytes + unarchivedLimit) / 1e6,
		Note: fmt.Sprintf("%d events in %d s; the memory of Redis was at most %.0f MB", appended, seconds, peak/1e6),
	}
	return []Row{row.withResult(ratio(row.Product, row.Limit), atMost(1))}, err
}

// appendUntil appends from concurrent callers until end, and returns the number of records.
func appendUntil(ctx context.Context, log *runtime.Stream, end time.Time) (int64, error) {
	var appended atomic.Int64
	err := inParallel(pipelineCallers, func(int) error {
		for time.Now().Before(end) {
			n := int(appended.Add(1))
			if _, err := log.Append(ctx, keyedWebhook(n, keyOf(n, pipelineKeys))...); err != nil {
				return err
			}
		}
		return nil
	})
	return appended.Load(), err
}

// peakLengthUntil polls the number of records in Redis until end, and returns the maximum.
func peakLengthUntil(ctx context.Context, log *runtime.Stream, end time.Time) (longest int64, err error) {
	for time.Now().Before(end) {
		info, err := log.Admin().Info(ctx)
		if err != nil {
			return 0, err
		}
		longest = max(longest, info.Length)
		if err := supervise.Wait(ctx, lengthPollInterval); err != nil {
			return 0, err
		}
	}
	return longest, nil
}
