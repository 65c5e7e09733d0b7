package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	goruntime "runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

func liveTests() []test {
	return []test{{names: []string{"follow-delay"}, run: followDelay}, {names: []string{"live-readers"}, run: liveReaders}}
}

// liveLog starts a runtime with one stream that holds a record.
func liveLog(ctx context.Context, e *env) (*runtime.Runtime, *runtime.Stream, error) {
	name := streamOf(e.unused("live"))
	rt, err := fixture.Start(ctx, fixture.Process{Redis: e.redisConfig(), Streams: []runtime.StreamConfig{{Name: name}}})
	if err != nil {
		return nil, nil, err
	}
	_, err = rt.Stream(name).Append(ctx, fields...)
	return rt, rt.Stream(name), err
}

// followDelay measures how long after the call of Append each of 100 followers has the
// record.
func followDelay(ctx context.Context, e *env) ([]Row, error) {
	const followers, appends = 100, 500
	rt, log, err := liveLog(ctx, e)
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
				if n++; n == 1 {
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
		if _, err := log.Append(ctx, fields...); err != nil {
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
	return []Row{row.judge(row.Product, atMost(2))}, nil
}

// liveReaders measures the memory of 1,000 readers of server-sent events. The clients
// are bare sockets that read only at the end, so that they take next to none of it.
func liveReaders(ctx context.Context, e *env) ([]Row, error) {
	const readers = 1000
	rt, log, err := liveLog(ctx, e)
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	handler, err := httplog.New(rt, httplog.Options{Authorize: httplog.Public, EventStream: time.Hour})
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
		if conns[i], err = net.Dial("tcp", socket.Addr().String()); err != nil {
			return nil, err
		}
		defer conns[i].Close()
		fmt.Fprintf(conns[i], "GET /%s?offset=now&live=sse HTTP/1.1\r\nHost: x\r\n\r\n", log.Name())
		if _, err := conns[i].Read(make([]byte, 1)); err != nil { // the response has begun
			return nil, err
		}
	}
	each := float64(memoryInUse()-before) / readers / 1024
	id, err := log.Append(ctx, fields...)
	if err != nil {
		return nil, err
	}
	for _, conn := range conns {
		lines := bufio.NewScanner(conn)
		for lines.Scan() && !strings.Contains(lines.Text(), id.String()) {
		}
		if lines.Err() != nil {
			return nil, lines.Err()
		}
	}
	clients, err := e.cli(ctx, "CLIENT", "LIST")
	if err != nil {
		return nil, err
	}
	if n := strings.Count(clients, "watcher"); n != 1 {
		return nil, fmt.Errorf("the readers share %d connections, want 1", n)
	}
	row := Row{Name: "live-readers", Unit: "KiB each", Product: each, Note: "1,000 readers of server-sent events in one process, one connection to Redis for all; heap and stacks"}
	return []Row{row.judge(each, atMost(64))}, nil
}

// memoryInUse returns the bytes of live heap and stacks.
func memoryInUse() int64 {
	goruntime.GC()
	var m goruntime.MemStats
	goruntime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}
