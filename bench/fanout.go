package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

const (
	fanOutFollowers = 100
	fanOutEvents    = 3000
	// fanOutInterval is the time between two scheduled POST requests.
	fanOutInterval = time.Millisecond
)

// An arrival records when a follower had received all records up to and including offset.
// postAtRate uses the same type for the time at which a record was scheduled.
type arrival struct {
	offset string
	at     time.Time
}

func fanOutBenchmark() benchmark {
	return comparison{
		name: "serve-fanout", unit: "ms (p99)", target: atMost(50), product: settled(measureServedFanOut),
		metric: func(s sample) float64 { return s.p99 / 1000 },
	}.asBenchmark()
}

func measureServedFanOut(ctx context.Context, e *env) (sample, error) {
	events := e.scale(fanOutEvents)
	return e.serveEmpty(ctx, events+1, func(address string) (sample, error) {
		return e.fanOut(ctx, address, events)
	})
}

// fanOut measures the latency from a POST until each follower, a client that reads server-sent
// events, receives the event. The latency starts at the scheduled time of the POST, so that a slow
// server cannot improve the result by delaying requests (coordinated omission).
func (e *env) fanOut(ctx context.Context, address string, events int) (sample, error) {
	run := fanOutRun{due: make([]arrival, events)}
	for n := range events {
		run.size += len(webhook(n))
	}
	conns, err := dialMany(address, pipelineCallers+fanOutFollowers)
	if err != nil {
		return sample{}, err
	}
	defer conns.close()
	posters, followers := conns[:pipelineCallers], conns[pipelineCallers:]
	arrivals := make([][]arrival, len(followers))
	var jobs []func(context.Context) error
	for i, conn := range followers {
		reply, err := conn.get("offset=-1&live=sse") //nolint:bodyclose // it ends with the connection
		if err != nil {
			return sample{}, err
		}
		jobs = append(jobs, func(ctx context.Context) (err error) {
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			arrivals[i], err = run.follow(reply.Body)
			return err
		})
	}
	jobs = append(jobs, func(ctx context.Context) error { return run.post(ctx, posters) })
	s, err := e.measure(events, func() error { return runJobs(ctx, jobs...) })
	if err != nil {
		return s, err
	}
	return s.withLatencies(delays(run.due, arrivals)), nil
}

// A fanOutRun tells the followers when they have finished, so that they need not count records.
type fanOutRun struct {
	due []arrival
	// size is the total number of bytes in the measured events.
	size int
	// last is the highest offset of a measured event, or nil until all have been posted.
	last atomic.Pointer[string]
}

// post sends the measured events, and then one more, which wakes the followers that received the
// last offset before it was known to be the last.
func (r *fanOutRun) post(ctx context.Context, conns httpConns) error {
	if err := postAtRate(ctx, conns, r.due); err != nil {
		return err
	}
	last := slices.MaxFunc(r.due, func(a, b arrival) int { return strings.Compare(a.offset, b.offset) })
	r.last.Store(&last.offset)
	_, err := conns[0].post(len(r.due), "")
	return err
}

func (r *fanOutRun) follow(body io.Reader) ([]arrival, error) {
	arrivals, size, err := readEvents(body, func(offset string) bool {
		last := r.last.Load()
		return last != nil && offset >= *last
	})
	if err != nil {
		return nil, fmt.Errorf("a follower: %w", err)
	}
	if size < r.size {
		return nil, fmt.Errorf("a follower received %d bytes, but the events contain %d", size, r.size)
	}
	return arrivals, nil
}

// postAtRate posts len(due) events at a fixed rate, and stores each event's offset and scheduled
// time in due.
func postAtRate(ctx context.Context, conns httpConns, due []arrival) error {
	start := time.Now()
	return distribute(len(due), len(conns), func(caller, n int) error {
		at := start.Add(time.Duration(n) * fanOutInterval)
		if err := supervise.Wait(ctx, time.Until(at)); err != nil {
			return err
		}
		offset, err := conns[caller].post(n, "")
		due[n] = arrival{offset, at}
		return err
	})
}

// readEvents reads server-sent events until isLast accepts an offset, and returns the arrivals and
// the number of bytes read. It skips the data, because the clients share the cores with the server.
func readEvents(body io.Reader, isLast func(offset string) bool) (arrivals []arrival, size int, err error) {
	in := bufio.NewReaderSize(body, readBuffer)
	for {
		line, err := in.ReadSlice('\n')
		size += len(line)
		id, isID := bytes.CutPrefix(line, []byte("id:"))
		for errors.Is(err, bufio.ErrBufferFull) { // only data lines are this long
			line, err = in.ReadSlice('\n')
			size += len(line)
		}
		if err != nil {
			return nil, size, err
		}
		if !isID {
			continue
		}
		offset := string(bytes.TrimSpace(id))
		arrivals = append(arrivals, arrival{offset, time.Now()})
		if isLast(offset) {
			return arrivals, size, nil
		}
	}
}

// delays returns the latency of each event at each follower. Every follower must have received all
// events.
func delays(due []arrival, followers [][]arrival) (all []time.Duration) {
	for _, arrivals := range followers {
		for _, event := range due {
			i, _ := slices.BinarySearchFunc(arrivals, event.offset, func(a arrival, offset string) int { return strings.Compare(a.offset, offset) })
			all = append(all, arrivals[i].at.Sub(event.at))
		}
	}
	return all
}
