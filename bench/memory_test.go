package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	goruntime "runtime"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// wantMemory fails the test if f adds more than limit bytes of heap and stacks for each of n things.
func wantMemory(t *testing.T, n int, limit float64, f func()) {
	t.Helper()
	inUse := func() float64 {
		heap := heapInUse()
		var m goruntime.MemStats
		goruntime.ReadMemStats(&m)
		return heap + float64(m.StackInuse)
	}
	before := inUse()
	f()
	each := (inUse() - before) / float64(n)
	t.Logf("%.0f bytes each", each)
	if each > limit {
		t.Errorf("want at most %.0f bytes", limit)
	}
}

// startOnRedis keeps the records in another process, so that they do not count as memory.
func startOnRedis(t *testing.T) (*runtime.Runtime, *runtime.Stream) {
	t.Helper()
	e := must(newEnv(t.Context(), options{}, io.Discard))
	t.Cleanup(e.close)
	rt, log, err := e.start(t.Context(), fixture.Process{Streams: []runtime.StreamConfig{{Name: servedStream}}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.stop(t.Context(), rt) })
	return rt, log
}

func TestLongActiveEntitiesNeedLittleMemory(t *testing.T) {
	long.Test(t)
	const entities = 10_000
	_, log := startOnRedis(t)
	boards := must(entity.Start(t.Context(), log, entity.Config[board, any]{Apply: (*board).apply, Types: moveTypes, MaxActive: entities}))
	wantMemory(t, entities, 2000, func() {
		distribute(entities, 16, func(_, n int) error {
			must(boards.Do(t.Context(), matchKey(n), move))
			return nil
		})
	})
	goruntime.KeepAlive(boards)
}

func TestLongPendingDeadlinesNeedLittleMemory(t *testing.T) {
	long.Test(t)
	const deadlines = 100_000
	rt, _ := startOnRedis(t)
	log := must(storeAlarms(t.Context(), rt, deadlines))
	wantMemory(t, deadlines, 100, func() { must(loadAlarms(t.Context(), log, deadlines)) })
}

func TestLongLiveReadersNeedLittleMemory(t *testing.T) {
	long.Test(t)
	const readers = 1000
	rt, _ := startOnRedis(t)
	server := httptest.NewServer(must(httplog.New(rt, httplog.Options{Authorize: httplog.Public, EventStreamTimeout: time.Hour})))
	t.Cleanup(server.Close)
	wantMemory(t, readers, 64<<10, func() {
		for range readers {
			// The clients are bare sockets, which add almost no memory to this process.
			conn := must(net.Dial("tcp", server.Listener.Addr().String()))
			t.Cleanup(func() { conn.Close() })
			fmt.Fprintf(conn, "GET /%s?offset=now&live=sse HTTP/1.1\r\nHost: x\r\n\r\n", servedStream)
			status := must(bufio.NewReader(conn).ReadString('\n'))
			if !strings.Contains(status, "200") {
				t.Fatalf("the server replied %s", status)
			}
		}
	})
}
