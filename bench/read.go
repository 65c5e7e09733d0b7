package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	goruntime "runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/runtime"
)

// Workload sizes in records.
const (
	windowRecords    = 100
	coldWindowEvents = 400_000
	// archiveBatchSize is the number of records per append when an archive is filled directly.
	archiveBatchSize = 5_000
)

// recordID returns the ID of generated record number n, counting from 1.
func recordID(n int) evtid.ID {
	base := uint64(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()-evtid.EpochMillis) << 22
	id, err := evtid.FromSnowflake(base + uint64(n))
	if err != nil {
		panic(err)
	}
	return id
}

// recordsFrom generates n consecutive records, starting with record number first.
func recordsFrom(first, n int) []evtlog.Record {
	out := make([]evtlog.Record, n)
	for i := range out {
		out[i] = evtlog.Record{ID: recordID(first + i), Fields: gameEvent(first + i)}
	}
	return out
}

// extendArchive appends the generated records have+1 through want to arch, which must already
// contain the earlier records.
func extendArchive(ctx context.Context, arch archive.Archive, stream evtlog.StreamName, have, want, batchSize int) error {
	prev := evtid.ID{}
	if have > 0 {
		prev = recordID(have)
	}
	for have < want {
		n := min(batchSize, want-have)
		w, err := arch.Append(ctx, stream, prev, recordsFrom(have+1, n))
		if err != nil {
			return err
		}
		prev = w
		have += n
	}
	return nil
}

// countWindow reads w and returns the number of records in it.
func countWindow(ctx context.Context, r evtlog.Reader, w evtlog.Window) (n int, err error) {
	for _, err := range r.Read(ctx, w) {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

// checkCount returns the error of a read, or a new error if the read succeeded but returned the
// wrong number of records.
func checkCount(got, want int, err error) error {
	if err != nil {
		return err
	}
	if got != want {
		return fmt.Errorf("read %d records of %d", got, want)
	}
	return nil
}

// runColdWindow counts the S3 requests that are needed to read a short range of records from the
// bucket. The S3 server runs in this process.
func runColdWindow(ctx context.Context, e *env) ([]Row, error) {
	const stream, windows = "bench/cold", 10
	remote, local, records := s3test.Start(), archivetest.NewMemory(), e.scale(coldWindowEvents)
	defer remote.Close()
	cfg := history.Config{Bucket: remote.URL, S3: s3.Open, Local: time.Nanosecond}
	all := recordsFrom(1, records)
	for i := range all {
		all[i].Fields = keyedGameEvent(i)
	}
	if _, err := local.Append(ctx, stream, evtid.ID{}, all); err != nil {
		return nil, err
	}
	store, err := history.New(local, cfg)
	if err != nil {
		return nil, err
	}
	if err := store.Upload(ctx, stream); err != nil {
		return nil, err
	}
	// read uses a new archive each time, so that nothing is cached.
	read := func(r archive.Range, want int) error {
		store, err := history.New(local, cfg)
		if err != nil {
			return err
		}
		n := 0
		for _, err = range store.Read(ctx, stream, r) {
			n++
		}
		return checkCount(n, want, err)
	}
	var requests []float64
	for range windows {
		from := 1 + rand.IntN(records-windowRecords)
		before := remote.Requests.Load()
		if err := read(archive.Range{After: recordID(from), To: recordID(from + windowRecords)}, windowRecords); err != nil {
			return nil, err
		}
		requests = append(requests, float64(remote.Requests.Load()-before))
	}
	window := Row{Name: "cold-window", Unit: "requests", Product: median(requests), Note: "100 records in the bucket, nothing cached"}
	return []Row{window.withResult(window.Product, atMost(3))}, nil
}

func readBenchmarks() []benchmark {
	return []benchmark{
		{names: []string{"cold-window"}, run: runColdWindow},
		{names: []string{"follow-delay"}, run: runFollowDelay},
		{names: []string{"live-readers"}, run: runLiveReaders},
	}
}

// startWithOneRecord starts a runtime with a new stream, and appends one record.
func startWithOneRecord(ctx context.Context, e *env) (*runtime.Runtime, *runtime.Stream, error) {
	name := streamOf(e.uniqueName("live"))
	rt, err := fixture.Start(ctx, fixture.Process{Redis: e.redisConfig(), Streams: []runtime.StreamConfig{{Name: name}}})
	if err != nil {
		return nil, nil, err
	}
	_, err = rt.Stream(name).Append(ctx, smallRecord...)
	return rt, rt.Stream(name), err
}

// runFollowDelay measures the latency from calling Append until each of 100 callers of Follow
// receives the record.
func runFollowDelay(ctx context.Context, e *env) ([]Row, error) {
	const followers, appends = 100, 500
	rt, log, err := startWithOneRecord(ctx, e)
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	var ready, received, done sync.WaitGroup
	var began time.Time
	delays := make([][]time.Duration, followers)
	for i := range followers {
		ready.Add(1)
		done.Go(func() {
			n := 0
			for _, err := range log.Follow(ctx, evtid.ID{}) {
				if err != nil {
					continue
				}
				n++
				if n == 1 {
					ready.Done()
					continue
				}
				delays[i] = append(delays[i], time.Since(began))
				received.Done()
				if n == 1+appends {
					return
				}
			}
		})
	}
	ready.Wait()
	for range appends {
		received.Add(followers)
		began = time.Now()
		if _, err := log.Append(ctx, smallRecord...); err != nil {
			return nil, err
		}
		received.Wait()
	}
	done.Wait()
	all := slices.Sorted(slices.Values(slices.Concat(delays...)))
	p50 := all[len(all)/2]
	row := Row{
		Name: "follow-delay", Unit: "ms (p50)", Product: p50.Seconds() * 1000,
		P50: float64(p50.Microseconds()), P99: float64(all[len(all)*99/100].Microseconds()),
		Note: fmt.Sprintf("plain appends, each received by %d followers in one process", followers),
	}
	return []Row{row.withResult(row.Product, atMost(2))}, nil
}

// runLiveReaders measures the server's memory for each of 1,000 readers of server-sent events. The
// clients run in the same process, so they are bare sockets that add almost no memory.
func runLiveReaders(ctx context.Context, e *env) ([]Row, error) {
	const readers = 1000
	rt, log, err := startWithOneRecord(ctx, e)
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	handler, err := httplog.New(rt, httplog.Options{Authorize: httplog.Public, EventStreamTimeout: time.Hour})
	if err != nil {
		return nil, err
	}
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	srv := &http.Server{Handler: handler}
	go func() { _ = srv.Serve(socket) }()
	defer srv.Close()
	before := memoryInUse()
	conns := make([]net.Conn, readers)
	for i := range conns {
		conns[i], err = net.Dial("tcp", socket.Addr().String())
		if err != nil {
			return nil, err
		}
		defer conns[i].Close()
		fmt.Fprintf(conns[i], "GET /%s?offset=now&live=sse HTTP/1.1\r\nHost: x\r\n\r\n", log.Name())
		if _, err := conns[i].Read(make([]byte, 1)); err != nil { // the response has begun
			return nil, err
		}
	}
	each := float64(memoryInUse()-before) / readers / 1024
	id, err := log.Append(ctx, smallRecord...)
	if err != nil {
		return nil, err
	}
	for _, conn := range conns {
		if err := readUntil(conn, id.String()); err != nil {
			return nil, err
		}
	}
	clients, err := e.redisCLI(ctx, "CLIENT", "LIST")
	if err != nil {
		return nil, err
	}
	if n := strings.Count(clients, "watcher"); n != 1 {
		return nil, fmt.Errorf("the readers share %d connections, want 1", n)
	}
	row := Row{Name: "live-readers", Unit: "KiB each", Product: each, Note: "1,000 readers of server-sent events in one process, one connection to Redis for all; heap and stacks"}
	return []Row{row.withResult(each, atMost(64))}, nil
}

// readUntil reads from conn until a line contains text or the connection ends.
func readUntil(conn net.Conn, text string) error {
	lines := bufio.NewScanner(conn)
	for lines.Scan() {
		if strings.Contains(lines.Text(), text) {
			return nil
		}
	}
	return lines.Err()
}

// memoryInUse returns the size in bytes of the heap and the stacks after a garbage collection.
func memoryInUse() int64 {
	goruntime.GC()
	var m goruntime.MemStats
	goruntime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}
