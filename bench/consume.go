package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// Workload sizes in records. A quick run reduces them (see env.scale).
const (
	consumeRecords = 250_000
	laggingRecords = 100_000
)

func consumeBenchmarks() []benchmark {
	return asBenchmarks(
		comparison{
			name: "consume", against: "redis-benchmark XREADGROUP COUNT 100", target: atLeast(1.2),
			limit: readGroupLimit(consumeRecords), product: measureConsumer(consumeRecords),
		},
		comparison{
			name: "lagging-group", against: "the same records while they are in Redis", target: atLeast(0.5),
			limit: measureConsumer(laggingRecords), product: measureLaggingConsumer(laggingRecords),
		},
	)
}

// readGroupLimit measures redis-benchmark reading n records as a consumer group, without
// acknowledging them.
func readGroupLimit(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		name, err := e.fill(ctx, e.scale(n))
		if err != nil {
			return sample{}, err
		}
		if _, err := e.redisCLI(ctx, "XGROUP", "CREATE", redisKey(name), "g", "0"); err != nil {
			return sample{}, err
		}
		const count = 100
		s, err := e.runRedisBenchmark(ctx, e.scale(n)/count, 1, 1,
			"XREADGROUP", "GROUP", "g", "c", "COUNT", strconv.Itoa(count), "STREAMS", redisKey(name), ">")
		s.records *= count
		// Discard the latencies, because they describe whole reads rather than single records.
		s.p50, s.p99 = 0, 0
		return s, err
	}
}

// measureConsumer measures a single consumer that works through n existing records.
func measureConsumer(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		records := e.scale(n)
		name, err := e.fill(ctx, records)
		if err != nil {
			return sample{}, err
		}
		return e.consumeAll(ctx, name, records)
	}
}

// consumeAll measures the time from starting a runtime with one consumer until that consumer has
// acknowledged the given number of records.
func (e *env) consumeAll(ctx context.Context, name string, records int) (sample, error) {
	cfg := fixture.Process{Redis: e.redisConfig(), Consumers: []fixture.Consumer{{
		Stream: streamOf(name), Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "c"},
		Handler: func(context.Context, evtlog.Delivery) error { return nil },
	}}}
	var rt *runtime.Runtime
	s, err := e.measure(records, func() (err error) {
		rt, err = fixture.Start(ctx, cfg)
		if err != nil {
			return err
		}
		return waitForAcks(ctx, rt, records)
	})
	if rt != nil {
		err = errors.Join(err, rt.Stop(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return s, err
	}
	return s, e.checkNothingPending(ctx, name, records)
}

// waitForAcks waits until the consumers of rt have acknowledged the given total of records.
func waitForAcks(ctx context.Context, rt *runtime.Runtime, records int) error {
	return waitUntil(ctx, "everything is acknowledged", func() (bool, error) {
		var acked int64
		for _, c := range rt.Consumers() {
			acked += c.Stats().Acked
		}
		return acked >= int64(records), nil
	})
}

// checkNothingPending verifies that the stream has exactly one group, with no pending records.
func (e *env) checkNothingPending(ctx context.Context, stream string, records int) error {
	client, err := redislog.Open(ctx, redislog.Config(e.redisConfig()))
	if err != nil {
		return err
	}
	defer client.Close()
	groups, err := client.Log(streamOf(stream)).Groups().List(ctx)
	if err != nil {
		return err
	}
	if len(groups) != 1 || groups[0].Pending != 0 {
		return fmt.Errorf("after %d records the groups are %+v", records, groups)
	}
	return nil
}

// measureLaggingConsumer measures a consumer whose n records were archived and trimmed before its
// group read them. A second runtime owns the archive and copies the records back to Redis.
func measureLaggingConsumer(n int) measurement {
	return func(ctx context.Context, e *env) (s sample, err error) {
		records := e.scale(n)
		name, err := e.fill(ctx, records)
		if err != nil {
			return s, err
		}
		if err := e.createGroup(ctx, name); err != nil {
			return s, err
		}
		stop, err := e.archiveAndTrim(ctx, name)
		if err != nil {
			return s, err
		}
		defer func() { err = errors.Join(err, stop()) }()
		return e.consumeAll(ctx, name, records)
	}
}

// createGroup creates the group that consumeAll uses, starting at the oldest record.
func (e *env) createGroup(ctx context.Context, name string) error {
	client, err := redislog.Open(ctx, redislog.Config(e.redisConfig()))
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Log(streamOf(name)).Group("g").Create(ctx, redislog.Oldest())
	return err
}

// archiveAndTrim starts a runtime that archives a stream and trims it to one record, and waits for
// the trim. The runtime keeps serving lagging groups from the archive until the caller calls stop.
func (e *env) archiveAndTrim(ctx context.Context, name string) (stop func() error, err error) {
	dir, err := e.makeDir("lagging")
	if err != nil {
		return nil, err
	}
	store, err := archivefile.Create(dir + "/archive.db")
	if err != nil {
		return nil, err
	}
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{
		{Name: streamOf(name), Archive: store, Durability: runtime.Batch(batchRecords), Retention: evtlog.KeepLast(1)},
	}})
	if err != nil {
		return nil, errors.Join(err, store.Close())
	}
	stop = func() error { return errors.Join(rt.Stop(context.WithoutCancel(ctx)), store.Close()) }
	if err := log.ArchiveAndTrim(ctx); err != nil {
		return nil, errors.Join(err, stop())
	}
	return stop, nil
}
