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

// Numbers of records of a full run.
const (
	consumed       = 250_000
	streamConsumed = 160_000
	loneRecords    = 800
)

func consumeTests() []test {
	return asTests(
		comparison{
			name: "consume", against: "redis-benchmark XREADGROUP COUNT 100", target: atLeast(1.2),
			limit: readGroupLimit(consumed), product: consumes(consumed),
		},
		comparison{
			name: "consume-vs-jetstream", against: "JetStream with files, Fetch(1000), each acknowledged", target: atLeast(1.8),
			limit: peerOn("jetstream-consume", streamConsumed, 1), product: consumes(consumed),
		},
		comparison{
			name: "consume-ordered", against: "a group without Ordered; both with 1,000 keys", target: atLeast(0.5),
			limit: consumesKeys(runtime.ConsumerConfig{}), product: consumesKeys(runtime.ConsumerConfig{Ordered: true}),
		},
		comparison{
			name: "end-to-end", against: "redigo XADD, then a blocked XREADGROUP", unit: "µs (p50)", target: atMost(1.3),
			of: sample.median, limit: peerOn("redigo-endtoend", loneRecords, 1), product: endToEnd(loneRecords),
		},
	)
}

// readGroupLimit reads with redis-benchmark, which acknowledges nothing.
func readGroupLimit(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		name, err := e.fill(ctx, e.scale(n))
		if err != nil {
			return sample{}, err
		}
		if _, err := e.cli(ctx, "XGROUP", "CREATE", key(name), "g", "0"); err != nil {
			return sample{}, err
		}
		const count = 100
		s, err := e.benchmark(ctx, e.scale(n)/count, 1, 1,
			"XREADGROUP", "GROUP", "g", "c", "COUNT", strconv.Itoa(count), "STREAMS", key(name), ">")
		s.records *= count
		// These are latencies of reads, not of records.
		s.p50, s.p99 = 0, 0
		return s, err
	}
}

// consumes lets one member of a group consume an existing stream.
func consumes(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		records := e.scale(n)
		name, err := e.fill(ctx, records)
		if err != nil {
			return sample{}, err
		}
		return e.consumeAll(ctx, name, records, runtime.ConsumerConfig{Name: "c"})
	}
}

// consumesKeys lets one member consume a stream with 1,000 keys.
func consumesKeys(member runtime.ConsumerConfig) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		records := e.scale(streamConsumed)
		name, err := e.fillWith(ctx, records, func(i int) []evtlog.Field {
			return append([]evtlog.Field{evtlog.F(evtlog.KeyField, strconv.Itoa(i%1000))}, varied(i)...)
		})
		if err != nil {
			return sample{}, err
		}
		return e.consumeAll(ctx, name, records, member)
	}
}

// consumeAll counts from the start of the member's runtime until all records are acknowledged.
func (e *env) consumeAll(ctx context.Context, name string, records int, member runtime.ConsumerConfig) (sample, error) {
	cfg := fixture.Process{Redis: e.redisConfig(), Consumers: []fixture.Consumer{{
		Stream: streamOf(name), Group: "g", ConsumerConfig: member,
		Handler: func(context.Context, evtlog.Delivery) error { return nil },
	}}}
	var rt *runtime.Runtime
	s, err := e.timed(records, func() (err error) {
		rt, err = fixture.Start(ctx, cfg)
		if err != nil {
			return err
		}
		return untilAcknowledged(ctx, rt, records)
	})
	if rt != nil {
		err = errors.Join(err, rt.Stop(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return s, err
	}
	return s, e.nothingPending(ctx, name, records)
}

// untilAcknowledged waits until the consumers of a runtime have acknowledged so many records together.
func untilAcknowledged(ctx context.Context, rt *runtime.Runtime, records int) error {
	return until(ctx, "everything is acknowledged", func() (bool, error) {
		var acked int64
		for _, c := range rt.Consumers() {
			acked += c.Stats().Acked
		}
		return acked >= int64(records), nil
	})
}

// nothingPending checks that the group has read all records and has none pending.
func (e *env) nothingPending(ctx context.Context, stream string, records int) error {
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

// lonePause is the pause between two lone records, after which the reader waits at the server
// again.
const lonePause = time.Millisecond

// endToEnd measures from the append of a lone record to the call of the handler.
func endToEnd(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		name, err := e.fresh(ctx)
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
		s, err := e.timed(len(latencies), func() error {
			for i := range latencies {
				time.Sleep(lonePause)
				start := time.Now()
				if _, err := log.Append(ctx, fields...); err != nil {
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

// lateRecords is the number of records of a full run.
const lateRecords = 100_000

func lateTests() []test {
	return asTests(
		comparison{
			name: "late-group", against: "the same records while they are live", target: atLeast(0.5),
			limit: consumes(lateRecords), product: consumesLate(lateRecords),
		},
		comparison{
			name: "script-block", unit: "ms", target: atMost(5), product: longestScript,
			of: func(s sample) float64 { return s.took.Seconds() * 1000 },
		},
	)
}

// consumesLate has a member without an archive consume a stream that was archived and
// trimmed before its group read it. The archive is in another runtime.
func consumesLate(n int) measurement {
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

// createGroup creates the group of consumeAll at the head of a stream.
func (e *env) createGroup(ctx context.Context, name string) error {
	client, err := redislog.Open(ctx, redislog.Config(e.redisConfig()))
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Log(streamOf(name)).Group("g").Create(ctx, redislog.Oldest())
	return err
}

// archiveAndTrim starts a runtime that archives a stream and leaves one record in Redis. It
// returns once that is done. The runtime gives late groups their records until stop.
func (e *env) archiveAndTrim(ctx context.Context, name string) (stop func() error, err error) {
	dir, err := e.directory("late")
	if err != nil {
		return nil, err
	}
	store, err := archivefile.Open(dir + "/archive.db")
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
	// crowd is how many groups a stream has when its scripts are timed, and crowdPending how
	// many records are pending in the first of them.
	crowd        = 50
	crowdPending = 10_000
)

// longestScript runs the operations that need scripts on a stream with many groups and pending
// records, and returns the longest script by the server's own clock. That clock also counts
// the time in which the server waits for a processor, so a busy machine makes scripts long.
func longestScript(ctx context.Context, e *env) (sample, error) {
	s := sample{records: 1}
	var notes []string
	for _, work := range []struct {
		name string
		run  func(ctx context.Context, e *env, log *redislog.Log) error
	}{{"seek", seekCrowd}, {"rewind", rewindCrowd}, {"trim and fill", trimCrowd}} {
		took, err := e.scriptTime(ctx, work.run)
		if err != nil {
			return s, fmt.Errorf("%s: %w", work.name, err)
		}
		s.took = max(s.took, took)
		notes = append(notes, fmt.Sprintf("%s %.1f ms", work.name, took.Seconds()*1000))
	}
	s.note = fmt.Sprintf("%d groups, %d records pending in one and 100 in each other: %s", crowd, crowdPending, strings.Join(notes, ", "))
	return s, nil
}

// scriptTime makes a stream with its crowd of groups, works on it, and returns the time of
// the longest script.
func (e *env) scriptTime(ctx context.Context, work func(ctx context.Context, e *env, log *redislog.Log) error) (time.Duration, error) {
	name, err := e.fill(ctx, crowdPending)
	if err != nil {
		return 0, err
	}
	client, err := redislog.Open(ctx, redislog.Config(e.redisConfig()))
	if err != nil {
		return 0, err
	}
	defer client.Close()
	log := client.Log(streamOf(name))
	for i := range crowd {
		if err := joinCrowd(ctx, log, i); err != nil {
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

// joinCrowd creates a group that has read a part of the stream and acknowledged nothing.
func joinCrowd(ctx context.Context, log *redislog.Log, i int) error {
	group, pending := "g"+strconv.Itoa(i), 100
	if i == 0 {
		pending = crowdPending
	}
	if _, err := log.Group(group).Create(ctx, redislog.Oldest()); err != nil {
		return err
	}
	member, err := log.Group(group).NewReader(ctx, "c")
	if err != nil {
		return err
	}
	defer member.Close()
	records, err := member.ReadNew(pending, 0)
	if err == nil && len(records) != pending {
		err = fmt.Errorf("group %s was given %d records, want %d", group, len(records), pending)
	}
	return err
}

func seekCrowd(ctx context.Context, _ *env, log *redislog.Log) error {
	_, err := log.Group("g0").Seek(ctx, evtid.ID{}, evtid.ID{}, false)
	return err
}

// rewindCrowd moves all groups back, as if Redis had lost all archived records.
func rewindCrowd(ctx context.Context, _ *env, log *redislog.Log) error {
	last, err := log.Last(ctx)
	if err != nil {
		return err
	}
	_, err = log.Compare(ctx, last)
	return err
}

// trimCrowd trims the stream under all groups, and waits until a late group has records from
// the archive.
func trimCrowd(ctx context.Context, e *env, log *redislog.Log) error {
	stop, err := e.archiveAndTrim(ctx, log.Stream().Name())
	if err != nil {
		return err
	}
	err = until(ctx, "a late group has records", func() (bool, error) {
		late, err := log.LaggingGroups(ctx)
		return slices.ContainsFunc(late, func(g redislog.LaggingGroup) bool { return g.Read.Less(g.Filled) }), err
	})
	return errors.Join(err, stop())
}
