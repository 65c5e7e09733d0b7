package redisconn

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
)

func TestParseClusterAndSentinelURLs(t *testing.T) {
	t.Parallel()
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
		var rejected *evtlog.ConfigError
		if _, err := parseURL(url); !errors.As(err, &rejected) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestParseSlots(t *testing.T) {
	t.Parallel()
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
func TestWaitForDiscoveryHonoursContext(t *testing.T) {
	t.Parallel()
	top := newTopology(endpoint{seeds: []string{"a"}, cluster: true})
	asked, reply := make(chan struct{}), make(chan struct{})
	top.discover = func(context.Context, string) ([]slotRange, error) {
		close(asked)
		<-reply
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
	close(reply)
	if addr := <-first; addr != "c" {
		t.Errorf("got %q", addr)
	}
}

func TestInvalidateDecidesWhoIsAsked(t *testing.T) {
	t.Parallel()
	top := newTopology(endpoint{seeds: []string{"a:1", "b:1"}, cluster: true})
	var replaced []string
	top.onReplaced = func(addr string) { replaced = append(replaced, addr) }
	top.update("a:1", []slotRange{{0, 9, "a:1"}, {10, 99, "b:1"}})
	top.invalidate("a:1", "MOVED 3 c:1")
	if got := top.candidates(); !slices.Equal(got, []string{"c:1", "b:1", "a:1"}) {
		t.Errorf("after MOVED: %q", got)
	}
	top.update("a:1", []slotRange{{0, 9, "c:1"}, {10, 99, "b:1"}})
	if !slices.Equal(replaced, []string{"a:1"}) {
		t.Errorf("replaced: %q", replaced)
	}
	top.invalidate("a:1", "") // its last connections end late
	if addr, ok := top.owner(3); !ok || addr != "c:1" {
		t.Errorf("a late word about a replaced server: %q, %v", addr, ok)
	}
}

// withLongTimeouts is a configuration that waits for a silent server longer than any test runs.
func withLongTimeouts(url string) Config {
	return Config{URL: url, DialTimeout: time.Hour, CommandTimeout: time.Hour}
}

func TestUnresponsiveClusterSeedIsSkipped(t *testing.T) {
	t.Parallel()
	cluster := redistest.StartCluster(t, 1)
	cluster.Replicas[0].Pause()
	c, err := Open(wait.Context(t), withLongTimeouts("redis://"+cluster.Replicas[0].Addr+","+cluster.Masters[0].Addr))
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
}

func TestFailoverIsNoticedDespiteASilentSentinel(t *testing.T) {
	t.Parallel()
	w := redistest.StartSentinels(t)
	c := openAt(t, withLongTimeouts(w.URL()))
	w.Sentinels[0].Pause()
	wait.For(t, "a failover begins", func() bool { return w.Sentinels[1].Do("SENTINEL", "FAILOVER", "main") == "+OK" })
	wait.For(t, "the client knows the new primary", func() bool {
		addr, ok := c.topology.owner(0)
		return ok && addr != w.Servers[0].Addr
	})
	if first := c.topology.candidates()[0]; first == w.Sentinels[0].Addr {
		t.Error("the silent sentinel is still asked first")
	}
}
