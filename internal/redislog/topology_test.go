package redislog

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/keyspace"
)

func TestParseClusterAndSentinelURLs(t *testing.T) {
	for _, c := range []struct {
		url  string
		want endpoint
	}{
		{"redis://a,b:1", endpoint{network: "tcp", seeds: []string{"a:6379", "b:1"}, cluster: true}},
		{"redis+cluster://a", endpoint{network: "tcp", seeds: []string{"a:6379"}, cluster: true}},
		{"rediss+cluster://u:p%2C@a,[::1]:2", endpoint{network: "tcp", seeds: []string{"a:6379", "[::1]:2"}, cluster: true, user: "u", password: "p,", tls: true}},
		{"redis+sentinel://s1,s2:3/main", endpoint{network: "tcp", seeds: []string{"s1:26379", "s2:3"}, primary: "main"}},
		{"rediss+sentinel://:pw@s/main/4?sentinel_username=su&sentinel_password=sp", endpoint{
			network: "tcp", seeds: []string{"s:26379"}, primary: "main", db: 4, password: "pw", sentinelUser: "su", sentinelPassword: "sp", tls: true,
		}},
	} {
		if got, err := parseURL(c.url); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, %v", c.url, got, err)
		}
	}
	for _, url := range []string{"redis+sentinel://s", "redis+sentinel://s/", "redis+sentinel://s/main?secret=x", "redis+sentinel://s/main/x", "redis://a,b?x=1"} {
		var refused *evtlog.ConfigError
		if _, err := parseURL(url); !errors.As(err, &refused) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestParseSlots(t *testing.T) {
	node := func(host any, port int64) []any { return []any{host, port, []byte("id")} }
	row := func(first, last int64, node []any) []any { return []any{first, last, node} }
	for _, c := range []struct {
		name  string
		reply any
		want  []slotRange
	}{
		{"two masters", []any{row(0, 9, node([]byte("h1"), 1)), row(10, 16383, node([]byte("h2"), 2))}, []slotRange{{0, 9, "h1:1"}, {10, 16383, "h2:2"}}},
		{"a nil host is the one asked", []any{row(0, 1, node(nil, 7))}, []slotRange{{0, 1, "asked:7"}}},
		{"an empty host too", []any{row(0, 1, node([]byte(""), 7))}, []slotRange{{0, 1, "asked:7"}}},
		{"IPv6", []any{row(0, 1, node([]byte("::1"), 7))}, []slotRange{{0, 1, "[::1]:7"}}},
		{"an unknown host is left out", []any{row(0, 1, node([]byte("?"), 7)), row(2, 3, node([]byte("h"), 7))}, []slotRange{{2, 3, "h:7"}}},
		{"no slot", []any{}, nil},
		{"no list", int64(3), nil},
		{"no server", []any{[]any{int64(0), int64(1)}}, nil},
		{"no numbers", []any{row(0, 1, []any{[]byte("h")})}, nil},
	} {
		got, err := parseSlots("asked:6379", c.reply)
		if !slices.Equal(got, c.want) || (err == nil) != (c.want != nil) {
			t.Errorf("%s: %v, %v", c.name, got, err)
		}
	}
}

// One caller asks; the others wait no longer than their contexts.
func TestSlowDiscoveryHoldsNobody(t *testing.T) {
	top := newTopology(endpoint{seeds: []string{"a"}, cluster: true})
	asked, answer := make(chan struct{}), make(chan struct{})
	top.discover = func(context.Context, string) ([]slotRange, error) {
		close(asked)
		<-answer
		return []slotRange{{0, keyspace.Slots - 1, "c"}}, nil
	}
	first := make(chan string)
	go func() {
		addr, _ := top.address(context.Background(), "k")
		first <- addr
	}()
	<-asked
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := top.address(ctx, "k"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
	close(answer)
	if addr := <-first; addr != "c" {
		t.Errorf("got %q", addr)
	}
}

func TestInvalidateDecidesWhoIsAsked(t *testing.T) {
	top := newTopology(endpoint{seeds: []string{"a:1", "b:1"}, cluster: true})
	var replaced []string
	top.onReplaced = func(addr string) { replaced = append(replaced, addr) }
	top.learn("a:1", []slotRange{{0, 9, "a:1"}, {10, 99, "b:1"}})
	top.invalidate("a:1", "MOVED 3 c:1")
	if got := top.candidates(); !slices.Equal(got, []string{"c:1", "b:1", "a:1"}) {
		t.Errorf("after MOVED: %q", got)
	}
	top.learn("a:1", []slotRange{{0, 9, "c:1"}, {10, 99, "b:1"}})
	if !slices.Equal(replaced, []string{"a:1"}) {
		t.Errorf("replaced: %q", replaced)
	}
	top.invalidate("a:1", "") // its last connections end late
	if addr, ok := top.owner(3); !ok || addr != "c:1" {
		t.Errorf("a late word about a replaced server: %q, %v", addr, ok)
	}
}

// A single server is asked nothing that concerns clusters and sentinels.
func TestSingleServerIsNotAsked(t *testing.T) {
	srv, l := realLog(t)
	fill(t, l, 1, 3)
	stats := srv.Do("INFO", "commandstats")
	for _, command := range []string{"cmdstat_cluster", "cmdstat_role", "cmdstat_sentinel"} {
		if strings.Contains(stats, command) {
			t.Errorf("%s was called", command)
		}
	}
	if srv.Kill(); l.c.topology.isSingle() != true {
		t.Error("a lost server became a cluster")
	}
}

func TestOpenFindsTheCluster(t *testing.T) {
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
	var refused atomic.Bool
	addr := fakeServer(t, admitting("7.0.15", func(words []string) string {
		switch {
		case words[0] == "XREVRANGE" && !refused.Swap(true):
			return "-ASK 1 127.0.0.1:1\r\n"
		case words[0] == "XREVRANGE":
			return "*0\r\n"
		case words[1] == "STREAM":
			return "*2\r\n$17\r\nlast-generated-id\r\n$3\r\n0-0\r\n"
		}
		return "*1\r\n*4\r\n$4\r\nname\r\n$1\r\ng\r\n$17\r\nlast-delivered-id\r\n$21\r\n" + positionWhileLate + "\r\n"
	}))
	l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
	l.c.topology.foundCluster()
	l.c.topology.discover = func(context.Context, string) ([]slotRange, error) {
		return []slotRange{{0, keyspace.Slots - 1, addr}}, nil
	}
	if late, err := l.LateGroups(t.Context()); err != nil || len(late) != 1 || !refused.Load() {
		t.Fatalf("%+v, %v", late, err)
	}
}
