package redislog

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/keyspace"
)

// A single server is asked nothing that concerns clusters and sentinels.
func TestSingleServerIsNotAsked(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 3)
	stats := srv.Do("INFO", "commandstats")
	for _, command := range []string{"cmdstat_cluster", "cmdstat_role", "cmdstat_sentinel"} {
		if strings.Contains(stats, command) {
			t.Errorf("%s was called", command)
		}
	}
	if srv.Kill(); l.c.conns.IsCluster() {
		t.Error("a lost server became a cluster")
	}
}

func TestOpenFindsTheCluster(t *testing.T) {
	t.Parallel()
	c := redistest.StartCluster(t, 2)
	client := openAt(t, Config{URL: c.URL()})
	for _, name := range []keyspace.StreamName{"a/s", "b/s", "c/s", "d/s"} { // on both masters
		l := client.Log(name)
		fill(t, l, 1, 2)
		if last, err := l.Last(t.Context()); err != nil || last != at(2) {
			t.Errorf("%s ends at %s, %v", name, last, err)
		}
	}
	c.Masters[1].Do("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	policies := map[string]string{}
	servers, err := client.Servers(t.Context())
	for _, info := range servers {
		policies[info.Addr] = info.MaxMemoryPolicy
	}
	if want := map[string]string{c.Masters[0].Addr: "noeviction", c.Masters[1].Addr: "allkeys-lru"}; err != nil || !maps.Equal(policies, want) {
		t.Errorf("the settings of the masters: %v, %v", policies, err)
	}
	// While the slot is being moved, a read waits for it.
	l := client.Log("b/s")
	slot := int(keyspace.Slot(l.stream.Key()))
	_, other := c.Owner(t, slot)
	target := c.Masters[0]
	if other == c.Replicas[0] {
		target = c.Masters[1]
	}
	follow := followers(t, c.URL(), "b/s")
	read := make(chan error)
	c.MoveSlot(t, slot, target, func() {
		began := make(chan struct{})
		go func() {
			close(began)
			_, err := l.Last(context.Background())
			read <- err
		}()
		<-began
	})
	if err := <-read; err != nil {
		t.Errorf("a read while the slot moves: %v", err)
	}
	follow()
}

// followers opens a client for each kind of read. follow checks that all of them, which know
// the former server of the stream, read its two records from the new one.
func followers(t *testing.T, url string, name keyspace.StreamName) (follow func()) {
	reads := map[string]func(*Log) (int, error){
		"Page": func(l *Log) (int, error) {
			page, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 9)
			return len(page), err
		},
		"PageBefore": func(l *Log) (int, error) {
			page, err := l.PageBefore(t.Context(), evtid.ID{}, evtid.Max, 9)
			return len(page), err
		},
		"ReadRun": func(l *Log) (int, error) {
			run, err := l.ReadRun(t.Context(), evtid.ID{}, 9)
			return len(run.Records), err
		},
		"Streams": func(l *Log) (int, error) {
			names, err := l.c.Streams(t.Context(), name.Queue())
			return 2 * len(names), err
		},
	}
	logs := map[string]*Log{}
	for kind := range reads {
		logs[kind] = openAt(t, Config{URL: url}).Log(name)
	}
	return func() {
		t.Helper()
		for kind, read := range reads {
			if n, err := read(logs[kind]); n != 2 || err != nil {
				t.Errorf("%s after the slot has moved: %d records, %v", kind, n, err)
			}
		}
	}
}

// An operation that is sent elsewhere halfway runs again and returns nothing twice.
func TestSecondRunForgetsTheFirst(t *testing.T) {
	t.Parallel()
	var rejected atomic.Bool
	var port atomic.Value
	addr := fakeServer(t, admitting("7.0.15", func(words []string) string {
		switch {
		case words[0] == "CLUSTER":
			return fmt.Sprintf("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$-1\r\n:%s\r\n", port.Load())
		case words[0] == "XREVRANGE" && !rejected.Swap(true):
			return "-ASK 1 127.0.0.1:1\r\n"
		case words[0] == "XREVRANGE":
			return "*0\r\n"
		case words[1] == "STREAM":
			return "*2\r\n$17\r\nlast-generated-id\r\n$3\r\n0-0\r\n"
		}
		return "*1\r\n*4\r\n$4\r\nname\r\n$1\r\ng\r\n$17\r\nlast-delivered-id\r\n$21\r\n" + positionWhileLate + "\r\n"
	}))
	port.Store(strings.TrimPrefix(addr, "127.0.0.1:"))
	l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
	if late, err := l.LateGroups(t.Context()); err != nil || len(late) != 1 || !rejected.Load() {
		t.Fatalf("%+v, %v", late, err)
	}
}
