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

// The work of the pipeline rows. bench/peers has the same keys and followers.
const (
	pipelineEvents    = 64_000
	pipelineCallers   = 64
	pipelineKeys      = 10_000
	pipelineFollowers = 2
	// keptLive is the retention, and the default of the in-process Redis.
	keptLive = 1000
)

func pipelineTest() test {
	plain, parquet := &side{measure: pipeline(false)}, &side{measure: pipeline(true)}
	synced := &side{measure: jetStream("jetstream-pipeline", "1s", pipelineEvents)}
	unsynced := &side{measure: jetStream("jetstream-pipeline", "default", pipelineEvents)}
	const against = "JetStream, both synced each second"
	return together(
		pairing{comparison{name: "pipeline", against: against, unit: "events/s", target: atLeast(1.3)}, plain, synced},
		pairing{comparison{name: "pipeline-parquet", against: against + "; it makes no Parquet", unit: "events/s", target: atLeast(0.9)}, parquet, synced},
		pairing{comparison{name: "pipeline-vs-default", against: "JetStream's default, synced each 2 minutes", unit: "events/s", informative: true}, plain, unsynced},
	)
}

// pipeline measures appends of real events, until a group, the followers and the archive have all of them,
// and with parquet also a bucket in a directory.
func pipeline(parquet bool) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		e, err := e.withSyncedRedis("everysec")
		if err != nil {
			return sample{}, err
		}
		defer e.close()
		file, err := archivefile.Open(e.path("archive.db"))
		if err != nil {
			return sample{}, err
		}
		defer file.Close()
		var store archive.Archive = file
		if parquet {
			store, err = history.New(file, history.Config{Bucket: e.path("history")})
			if err != nil {
				return sample{}, err
			}
		}
		return e.runPipeline(ctx, store)
	}
}

func (e *env) runPipeline(ctx context.Context, store archive.Archive) (sample, error) {
	name, events := streamOf("pipeline"), e.scale(pipelineEvents)
	var handled atomic.Int64
	rt, log, err := e.start(ctx, fixture.Process{
		Streams: []runtime.StreamConfig{{Name: name, Archive: store, Retention: evtlog.KeepLast(keptLive)}},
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
	webhooks() // before the clock starts
	appendAll := func(ctx context.Context) error {
		err := shareOut(events, pipelineCallers, func(_, n int) error {
			_, err := log.Append(ctx, keyedWebhook(n, keyOf(n, pipelineKeys))...)
			return err
		})
		if err != nil {
			return err
		}
		return allOf(ctx, rt.Drain, func(ctx context.Context) error { return archiveAndUpload(ctx, log) })
	}
	jobs := []func(context.Context) error{appendAll}
	for range pipelineFollowers {
		jobs = append(jobs, func(ctx context.Context) error { return followAll(ctx, log, events) })
	}
	s, err := e.timed(events, func() error { return allOf(ctx, jobs...) })
	if err != nil {
		return s, err
	}
	if handled.Load() != int64(events) {
		return s, fmt.Errorf("the group handled %d records of %d", handled.Load(), events)
	}
	return s, errors.Join(archiveHolds(ctx, store, name, events), bucketIsComplete(ctx, log))
}

// followAll follows a stream from its start until n records have come.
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

// archiveAndUpload returns once the archive has all records, and its bucket too if it has one.
func archiveAndUpload(ctx context.Context, log *runtime.Stream) error {
	if err := log.ArchiveAndTrim(ctx); err != nil {
		return err
	}
	if withBucket, ok := log.Admin().Archive().(*history.Archive); ok {
		return withBucket.Upload(ctx, log.Name())
	}
	return nil
}

// bucketIsComplete returns an error if the stream has a bucket that lacks its last record.
func bucketIsComplete(ctx context.Context, log *runtime.Stream) error {
	withBucket, ok := log.Admin().Archive().(*history.Archive)
	if !ok {
		return nil
	}
	last, err := log.Last(ctx)
	if err != nil {
		return err
	}
	uploaded, err := withBucket.Uploaded(ctx, log.Name())
	if err == nil && uploaded.Less(last) {
		return fmt.Errorf("the bucket ends at %s, and the stream at %s", uploaded, last)
	}
	return err
}

// archiveHolds returns an error unless an archive has exactly so many records.
func archiveHolds(ctx context.Context, store archive.Archive, stream evtlog.StreamName, want int) error {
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
	// unarchivedLimit is the size of the records that Redis may hold beside the retention.
	unarchivedLimit = 256e6
	// peakEvery is the time between two checks of the length in Redis.
	peakEvery = 50 * time.Millisecond
)

// overloadTest appends faster than the archiver works, and measures the most records that Redis holds meanwhile.
func overloadTest(ctx context.Context, e *env) ([]Row, error) {
	e, err := e.withSyncedRedis("everysec")
	if err != nil {
		return nil, err
	}
	defer e.close()
	store, err := archivefile.Open(e.path("archive.db"))
	if err != nil {
		return nil, err
	}
	defer store.Close()
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{
		{Name: streamOf("overload"), Archive: store, Retention: evtlog.KeepLast(keptLive)},
	}})
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	eventBytes, seconds := float64(webhookBytes()), e.scale(overloadSeconds)
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	var appended, longest int64
	err = allOf(ctx,
		func(ctx context.Context) (err error) {
			appended, err = appendUntil(ctx, log, end)
			return err
		},
		func(ctx context.Context) (err error) {
			longest, err = longestUntil(ctx, log, end)
			return err
		},
	)
	if err != nil {
		return nil, err
	}
	if err := log.ArchiveAndTrim(ctx); err != nil {
		return nil, err
	}
	if err := archiveHolds(ctx, store, log.Name(), int(appended)); err != nil {
		return nil, err
	}
	peak, err := e.info(ctx, "used_memory_peak")
	row := Row{
		Name: "overload", Against: "the retention + 256 MB", Unit: "MB of records in Redis",
		Product: float64(longest) * eventBytes / 1e6, Limit: (keptLive*eventBytes + unarchivedLimit) / 1e6,
		Note: fmt.Sprintf("%d events in %d s; the memory of Redis was at most %.0f MB", appended, seconds, peak/1e6),
	}
	return []Row{row.judge(ratio(row.Product, row.Limit), atMost(1))}, err
}

// appendUntil lets many callers append at full speed, and returns the number of records.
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

// longestUntil returns the greatest length of the stream in Redis.
func longestUntil(ctx context.Context, log *runtime.Stream, end time.Time) (longest int64, err error) {
	for time.Now().Before(end) {
		info, err := log.Admin().Info(ctx)
		if err != nil {
			return 0, err
		}
		longest = max(longest, info.Length)
		if err := supervise.Wait(ctx, peakEvery); err != nil {
			return 0, err
		}
	}
	return longest, nil
}
