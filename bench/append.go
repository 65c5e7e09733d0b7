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

	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// Workload sizes in records. A quick run reduces the totals (see env.scale).
const (
	concurrentAppends = 256_000
	limitAppends      = 320_000
	appendBatchSize   = 256
)

func appendBenchmark() benchmark {
	return comparison{
		name: "append-64", against: "redis-benchmark XADD, pipeline 64", target: atLeast(0.65),
		limit: xaddLimit(limitAppends, 64), product: measureAppends(concurrentAppends, 64),
	}.asBenchmark()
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
