package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// Workload sizes in records. A quick run reduces the totals (see env.scale).
const (
	sequentialAppends = 20_000
	concurrentAppends = 256_000
	limitAppends      = 320_000
	peerAppends       = 48_000
	appendBatchSize   = 256
	announcements     = 256_000
)

func appendBenchmarks() []benchmark {
	return asBenchmarks(
		comparison{
			name: "append-1", against: "redis-benchmark XADD, pipeline 1", target: atLeast(0.95),
			limit: xaddLimit(sequentialAppends, 1), product: measureAppends(sequentialAppends, 1),
		},
		comparison{
			name: "append-64", against: "redis-benchmark XADD, pipeline 64", target: atLeast(0.65),
			limit: xaddLimit(limitAppends, 64), product: measureAppends(concurrentAppends, 64),
		},
		comparison{
			name: "append-batch", against: "redis-benchmark XADD, pipeline 256", target: atLeast(0.95),
			limit: xaddLimit(limitAppends, 256), product: measureBatchAppends(limitAppends),
		},
		comparison{
			name: "announce-1024", against: "redis-benchmark XADD and PUBLISH, pipeline 256, harmonic sum", target: atLeast(0.85),
			limit: announceLimit(announcements), product: measureAnnouncements(announcements, 1024),
		},
		comparison{
			name: "append-vs-watermill", against: "watermill-redisstream publish, 64 goroutines", target: atLeast(3),
			limit: measurePeer("watermill-publish", peerAppends, 64), product: measureAppends(concurrentAppends, 64),
		},
	)
}

// xaddLimit measures n XADD commands that redis-benchmark sends at the given pipeline depth.
func xaddLimit(n, pipeline int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		name, err := e.resetRedis(ctx)
		if err != nil {
			return sample{}, err
		}
		return e.runRedisBenchmark(ctx, e.scale(n), 1, pipeline, xadd(redisKey(name))...)
	}
}

// announceLimit estimates how fast Redis can execute n announcements. An announcement consists of
// an XADD and a PUBLISH, so the two commands are measured separately and their costs are added.
func announceLimit(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		adds, err := xaddLimit(n, 256)(ctx, e)
		if err != nil {
			return adds, err
		}
		// An announcement is about as long as the record.
		publishes, err := e.runRedisBenchmark(ctx, e.scale(n), 1, 256, "PUBLISH", "emq:{"+queue+"}:feed", announcement)
		if err != nil {
			return publishes, err
		}
		per := adds.elapsed.Seconds()/float64(adds.records) + publishes.elapsed.Seconds()/float64(publishes.records)
		return sample{
			records: adds.records, elapsed: seconds(per * float64(adds.records)),
			clientCPU: adds.clientCPU + publishes.clientCPU, serverCPU: adds.serverCPU + publishes.serverCPU,
		}, nil
	}
}

// announcement resembles the Pub/Sub message that Announce publishes for smallRecord.
const announcement = `{"event":"scored","job":"JOB0KHTOWnGLuC","game":"3f1d8c52-6b0e-4f6f-9c55-52a7a1c0a1de",` +
	`"payload":"0123456789012345678901234567890123456789","evt":"EVT0KHTOWnGLuC","prev":"EVT0KHTOWnGLuB"}`

// withStream starts a runtime with one empty stream and calls f. It then verifies that the stream
// contains as many records as the sample from f reports.
func (e *env) withStream(ctx context.Context, f func(log *runtime.Stream) (sample, error)) (sample, error) {
	name, err := e.resetRedis(ctx)
	if err != nil {
		return sample{}, err
	}
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name)}}})
	if err != nil {
		return sample{}, err
	}
	defer e.stop(ctx, rt)
	s, err := f(log)
	if err != nil {
		return s, err
	}
	info, err := log.Admin().Info(ctx)
	if err != nil {
		return s, err
	}
	if info.Length != int64(s.records) {
		return s, fmt.Errorf("the stream holds %d records after %d were appended", info.Length, s.records)
	}
	return s, nil
}

// measureAppends measures n calls of Append, divided among concurrent callers.
func measureAppends(n, callers int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		return e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
			return e.measureCalls(e.scale(n), callers, func() error {
				_, err := log.Append(ctx, smallRecord...)
				return err
			})
		})
	}
}

// measureBatchAppends measures a single caller that appends n records with AppendBatch.
func measureBatchAppends(n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		batch := make([][]evtlog.Field, appendBatchSize)
		for i := range batch {
			batch[i] = smallRecord
		}
		return e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
			rounds := e.scale(n) / appendBatchSize
			latencies := make([]time.Duration, rounds)
			s, err := e.measure(rounds*appendBatchSize, func() error {
				for i := range latencies {
					start := time.Now()
					if _, err := log.AppendBatch(ctx, batch...); err != nil {
						return err
					}
					latencies[i] = time.Since(start)
				}
				return nil
			})
			return s.withLatencies(latencies), err
		})
	}
}

// measureAnnouncements measures n calls of Announce, divided among concurrent callers. Announce can
// return before its message is published, so the time includes waiting for the last message.
func measureAnnouncements(n, callers int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		return e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
			start := time.Now()
			s, err := e.measureCalls(e.scale(n), callers, func() error {
				_, err := log.Announce(ctx, "scored", smallRecord[1:]...)
				return err
			})
			if err != nil {
				return s, err
			}
			called := time.Since(start)
			err = waitUntil(ctx, "everything is published", func() (bool, error) {
				return log.Admin().Stats().Announced >= uint64(s.records), nil
			})
			s.elapsed += time.Since(start) - called
			return s, err
		})
	}
}

// runRedisBenchmark sends the command in words n times, using the given number of clients and
// pipeline depth. Like redis-benchmark itself, it rounds n up to a multiple of the depth.
func (e *env) runRedisBenchmark(ctx context.Context, n, clients, pipeline int, words ...string) (sample, error) {
	n = (n + pipeline - 1) / pipeline * pipeline
	args := append([]string{
		"-p", e.port, "-n", strconv.Itoa(n), "-c", strconv.Itoa(clients), "-P", strconv.Itoa(pipeline), "--csv",
	}, words...)
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "redis-benchmark", args...)
	cmd.Stderr = &stderr
	server, client := e.serverCPU(), childrenCPU()
	out, err := cmd.Output()
	if err != nil {
		return sample{}, fmt.Errorf("redis-benchmark: %w: %s", err, stderr.String())
	}
	s, err := parseBenchmark(string(out), n)
	s.clientCPU, s.serverCPU = childrenCPU()-client, e.serverCPU()-server
	return s, err
}

// parseBenchmark parses the output of redis-benchmark --csv for n requests. The last line contains
// the command, the requests per second, and six latencies in milliseconds: mean, minimum, p50, p95,
// p99 and maximum. Columns are counted from the end because quotes in the command are not escaped.
func parseBenchmark(out string, n int) (sample, error) {
	lines := strings.Split(strings.TrimSpace(out), "\n")
	columns := strings.Split(strings.Trim(lines[len(lines)-1], `"`), `","`)
	const numbers = 7
	if len(columns) < numbers+1 {
		return sample{}, fmt.Errorf("redis-benchmark: cannot read %q", out)
	}
	columns = columns[len(columns)-numbers:]
	rate, err := strconv.ParseFloat(columns[0], 64)
	if err != nil {
		return sample{}, fmt.Errorf("redis-benchmark: requests per second: %w", err)
	}
	if rate <= 0 {
		return sample{}, errors.New("redis-benchmark: it was too quick to be measured; use more requests")
	}
	s := sample{records: n, elapsed: time.Duration(float64(n) / rate * float64(time.Second))}
	p50, err50 := strconv.ParseFloat(columns[3], 64)
	p99, err99 := strconv.ParseFloat(columns[5], 64)
	if err := errors.Join(err50, err99); err != nil {
		return sample{}, fmt.Errorf("redis-benchmark: latencies: %w", err)
	}
	s.p50, s.p99 = p50*1000, p99*1000
	return s, nil
}
