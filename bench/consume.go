package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// Workload sizes in records. A quick run reduces them (see env.scale).
const (
	consumeRecords      = 250_000
	shortConsumeRecords = 160_000
	endToEndRecords     = 800
)

func consumeBenchmarks() []benchmark {
	return asBenchmarks(
		comparison{
			name: "consume", against: "redis-benchmark XREADGROUP COUNT 100", target: atLeast(1.2),
			limit: readGroupLimit(consumeRecords), product: measureConsumer(consumeRecords),
		},
		comparison{
			name: "consume-vs-jetstream", against: "JetStream with files, Fetch(1000), each acknowledged", target: atLeast(1.8),
			limit: measurePeer("jetstream-consume", shortConsumeRecords, 1), product: measureConsumer(consumeRecords),
		},
		comparison{
			name: "consume-ordered", against: "a group without Ordered; both with 1,000 keys", target: atLeast(0.5),
			limit: measureKeyedConsumer(runtime.ConsumerConfig{}), product: measureKeyedConsumer(runtime.ConsumerConfig{Ordered: true}),
		},
		comparison{
			name: "end-to-end", against: "redigo XADD, then a blocked XREADGROUP", unit: "µs (p50)", target: atMost(1.3),
			metric: sample.median, limit: measurePeer("redigo-endtoend", endToEndRecords, 1), product: measureEndToEnd(endToEndRecords),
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
		return e.consumeAll(ctx, name, records, runtime.ConsumerConfig{Name: "c"})
	}
}

// measureKeyedConsumer measures a single consumer on an existing stream with 1,000 keys.
func measureKeyedConsumer(consumer runtime.ConsumerConfig) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		records := e.scale(shortConsumeRecords)
		name, err := e.fillWith(ctx, records, func(i int) []evtlog.Field {
			return append([]evtlog.Field{evtlog.F(evtlog.KeyField, strconv.Itoa(i%1000))}, gameEvent(i)...)
		})
		if err != nil {
			return sample{}, err
		}
		return e.consumeAll(ctx, name, records, consumer)
	}
}

// consumeAll measures the time from starting a runtime with one consumer until that consumer has
// acknowledged the given number of records.
func (e *env) consumeAll(ctx context.Context, name string, records int, consumer runtime.ConsumerConfig) (sample, error) {
	cfg := fixture.Process{Redis: e.redisConfig(), Consumers: []fixture.Consumer{{
		Stream: streamOf(name), Group: "g", ConsumerConfig: consumer,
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
	groups, err := client.Log(streamOf(stream)).Groups(ctx)
	if err != nil {
		return err
	}
	if len(groups) != 1 || groups[0].Pending != 0 {
		return fmt.Errorf("after %d records the groups are %+v", records, groups)
	}
	return nil
}

// endToEndInterval separates the appends of measureEndToEnd, so that the consumer is blocked in a
// read again when the next record arrives.
const endToEndInterval = time.Millisecond

// measureEndToEnd measures the latency from calling Append until the consumer's handler is called,
// for n records that are sent one at a time.
func measureEndToEnd(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		name, err := e.resetRedis(ctx)
		if err != nil {
			return sample{}, err
		}
		handled := make(chan time.Time, 1)
		rt, log, err := e.start(ctx, fixture.Process{
			Streams: []runtime.StreamConfig{{Name: streamOf(name)}},
			Consumers: []fixture.Consumer{{
				Stream: streamOf(name), Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "c"},
				Handler: func(context.Context, evtlog.Delivery) error {
					handled <- time.Now()
					return nil
				},
			}},
		})
		if err != nil {
			return sample{}, err
		}
		defer e.stop(ctx, rt)
		latencies := make([]time.Duration, e.scale(n))
		s, err := e.measure(len(latencies), func() error {
			for i := range latencies {
				time.Sleep(endToEndInterval)
				start := time.Now()
				if _, err := log.Append(ctx, smallRecord...); err != nil {
					return err
				}
				select {
				case at := <-handled:
					latencies[i] = at.Sub(start)
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			return nil
		})
		return s.withLatencies(latencies), err
	}
}

const laggingRecords = 100_000

func laggingGroupBenchmarks() []benchmark {
	return asBenchmarks(
		comparison{
			name: "lagging-group", against: "the same records while they are in Redis", target: atLeast(0.5),
			limit: measureConsumer(laggingRecords), product: measureLaggingConsumer(laggingRecords),
		},
		comparison{
			name: "script-block", unit: "ms", target: atMost(5), product: longestScript,
			metric: func(s sample) float64 { return s.elapsed.Seconds() * 1000 },
		},
	)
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
		return e.consumeAll(ctx, name, records, runtime.ConsumerConfig{Name: "c"})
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
		{Name: streamOf(name), Archive: store, Retention: evtlog.KeepLast(1)},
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

const (
	// longestScript uses a stream with scriptGroups consumer groups, the first of which has
	// scriptPending pending records.
	scriptGroups  = 50
	scriptPending = 10_000
)

// longestScript measures how long a single Lua script blocks Redis during a seek or a
// trim of a stream with many groups and pending records. Redis reports wall-clock time, so a busy
// machine inflates the result.
func longestScript(ctx context.Context, e *env) (sample, error) {
	s := sample{records: 1}
	var notes []string
	for _, work := range []struct {
		name string
		run  func(ctx context.Context, e *env, log *redislog.Log) error
	}{{"seek", seekFirstGroup}, {"trim and fill", trimPastGroups}} {
		took, err := e.scriptTime(ctx, work.run)
		if err != nil {
			return s, fmt.Errorf("%s: %w", work.name, err)
		}
		s.elapsed = max(s.elapsed, took)
		notes = append(notes, fmt.Sprintf("%s %.1f ms", work.name, took.Seconds()*1000))
	}
	s.note = fmt.Sprintf("%d groups, %d records pending in one and 100 in each other: %s", scriptGroups, scriptPending, strings.Join(notes, ", "))
	return s, nil
}

// scriptTime calls work on a new stream with many groups, and returns the duration of the longest
// script in the Redis slow log.
func (e *env) scriptTime(ctx context.Context, work func(ctx context.Context, e *env, log *redislog.Log) error) (time.Duration, error) {
	name, err := e.fill(ctx, scriptPending)
	if err != nil {
		return 0, err
	}
	client, err := redislog.Open(ctx, redislog.Config(e.redisConfig()))
	if err != nil {
		return 0, err
	}
	defer client.Close()
	log := client.Log(streamOf(name))
	for i := range scriptGroups {
		if err := createPendingGroup(ctx, log, i); err != nil {
			return 0, err
		}
	}
	conn, err := redis.Dial("tcp", "127.0.0.1:"+e.port)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	for _, cmd := range [][]any{{"SET", "slowlog-log-slower-than", 100}, {"SET", "slowlog-max-len", 100_000}} {
		if _, err := conn.Do("CONFIG", cmd...); err != nil {
			return 0, err
		}
	}
	if _, err := conn.Do("SLOWLOG", "RESET"); err != nil {
		return 0, err
	}
	if err := work(ctx, e, log); err != nil {
		return 0, err
	}
	slow, err := redis.SlowLogs(conn.Do("SLOWLOG", "GET", 100_000))
	var longest time.Duration
	for _, cmd := range slow {
		if cmd.Args[0] == "EVAL" || cmd.Args[0] == "EVALSHA" {
			longest = max(longest, cmd.ExecutionTime)
		}
	}
	return longest, err
}

// createPendingGroup creates group number i, and reads records for it without acknowledging them.
func createPendingGroup(ctx context.Context, log *redislog.Log, i int) error {
	group, pending := "g"+strconv.Itoa(i), 100
	if i == 0 {
		pending = scriptPending
	}
	if _, err := log.Group(group).Create(ctx, redislog.Oldest()); err != nil {
		return err
	}
	reader, err := log.Group(group).NewReader(ctx, "c")
	if err != nil {
		return err
	}
	defer reader.Close()
	records, err := reader.ReadNew(pending, 0)
	if err != nil {
		return err
	}
	if len(records) != pending {
		return fmt.Errorf("group %s was given %d records, want %d", group, len(records), pending)
	}
	return nil
}

func seekFirstGroup(ctx context.Context, _ *env, log *redislog.Log) error {
	_, err := log.Group("g0").Seek(ctx, evtid.ID{}, evtid.ID{}, false)
	return err
}

// trimPastGroups trims records that the groups still need, and waits until the archiver has copied
// some of those records into a catch-up stream.
func trimPastGroups(ctx context.Context, e *env, log *redislog.Log) error {
	stop, err := e.archiveAndTrim(ctx, log.Stream().Name())
	if err != nil {
		return err
	}
	err = waitUntil(ctx, "a lagging group has records", func() (bool, error) {
		lagging, err := log.LaggingGroups(ctx)
		return slices.ContainsFunc(lagging, func(g redislog.LaggingGroup) bool { return g.Read.Less(g.Filled) }), err
	})
	return errors.Join(err, stop())
}
