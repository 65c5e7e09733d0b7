package redisconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/keyspace"
)

// topology knows which server has a key now: always the same one, the node of a
// cluster that owns the key's slot, or the primary that sentinels name. It asks when it
// is first needed, and again after a rejection that sends elsewhere or a lost connection.
// A single server is never asked.
type topology struct {
	// seeds are the servers of the URL.
	seeds []string
	// discover asks one server which server owns which slots.
	discover func(ctx context.Context, addr string) ([]slotRange, error)
	// sentinels is true if the seeds are sentinels: they know the owners, and the
	// owners do not.
	sentinels bool
	// onReplaced is called with the address of a server that owns nothing any more.
	onReplaced func(addr string)

	// refreshing holds a token while one caller asks. The others wait for it, or for
	// their contexts.
	refreshing chan struct{}

	// mu guards the fields below. It is never held during I/O.
	mu sync.Mutex
	// single is true as long as the only seed is taken for a server without a cluster.
	single bool
	ranges []slotRange
	// stale is true if ranges must not be used for a new connection.
	stale bool
	// moved is the server that a MOVED rejection named, failed the one whose connection
	// was lost. They decide who is asked first and last.
	moved, failed string
	// replied is the server whose reply was used last. It is asked before the other seeds.
	replied string
}

// slotRange is the server that owns the slots from first to last, both included.
type slotRange struct {
	first, last uint16
	addr        string
}

func newTopology(ep endpoint) *topology {
	return &topology{
		seeds: ep.seeds, sentinels: ep.primary != "", refreshing: make(chan struct{}, 1), stale: true,
		single: len(ep.seeds) == 1 && !ep.cluster && ep.primary == "",
	}
}

// address returns the server that has a key.
func (t *topology) address(ctx context.Context, key string) (string, error) {
	slot := keyspace.Slot(key)
	if addr, ok := t.owner(slot); ok {
		return addr, nil
	}
	select {
	case t.refreshing <- struct{}{}:
		defer func() { <-t.refreshing }()
	case <-ctx.Done():
		return "", &ConnError{Op: opConnect, Addr: t.seeds[0], Err: context.Cause(ctx)}
	}
	if addr, ok := t.owner(slot); ok {
		return addr, nil // the caller before has asked
	}
	if err := t.refresh(ctx); err != nil {
		return "", err
	}
	if addr, ok := t.owner(slot); ok {
		return addr, nil
	}
	t.invalidate("", "")
	return "", Rejection(opConnect, t.seeds[0], fmt.Sprintf("CLUSTERDOWN slot %d has no server", slot))
}

// all returns every server that owns a slot.
func (t *topology) all(ctx context.Context) ([]string, error) {
	first, err := t.address(ctx, "") // asks if nothing is known yet
	if err != nil || t.isSingle() {
		return []string{first}, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	addrs := make([]string, len(t.ranges))
	for i, r := range t.ranges {
		addrs[i] = r.addr
	}
	slices.Sort(addrs)
	return slices.Compact(addrs), nil
}

// owner returns the server of a slot, as far as that is known.
func (t *topology) owner(slot uint16) (addr string, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.single {
		return t.seeds[0], true
	}
	if t.stale {
		return "", false
	}
	for _, r := range t.ranges {
		if r.first <= slot && slot <= r.last {
			return r.addr, true
		}
	}
	return "", false
}

// candidates returns the servers to ask, the most promising first.
func (t *topology) candidates() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var list []string
	add := func(addr string) {
		if addr != "" && addr != t.failed && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	add(t.moved)
	add(t.replied)
	if !t.sentinels {
		for _, r := range t.ranges {
			add(r.addr)
		}
	}
	for _, addr := range t.seeds {
		add(addr)
	}
	if t.failed != "" && !t.sentinels {
		list = append(list, t.failed)
	}
	return list
}

// headStart is how long a server is asked alone, before the next one is asked too.
const headStart = 50 * time.Millisecond

// discovery is the result of asking one server.
type discovery struct {
	addr   string
	ranges []slotRange
	err    error
}

// refresh asks the candidates in their order, and uses the first good reply. A silent server
// delays it by headStart only. The caller holds the token.
func (t *topology) refresh(ctx context.Context) (first error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unasked := t.candidates()
	results := make(chan discovery, len(unasked))
	for open := len(unasked); open > 0; {
		var next <-chan time.Time
		if len(unasked) > 0 {
			addr := unasked[0]
			unasked = unasked[1:]
			next = time.After(headStart)
			asking.Go(func() {
				ranges, err := t.discover(ctx, addr)
				results <- discovery{addr, ranges, err}
			})
		}
		select {
		case <-next:
		case d := <-results:
			if d.err == nil {
				t.learn(d.addr, d.ranges)
				return nil
			}
			open--
			if first == nil {
				first = d.err
			}
		}
	}
	return first
}

// learn stores the reply of the server at addr.
func (t *topology) learn(addr string, ranges []slotRange) {
	t.mu.Lock()
	before := t.ranges
	t.ranges = ranges
	t.stale = false
	t.moved, t.failed = "", ""
	t.replied = addr
	t.mu.Unlock()
	for _, old := range before {
		if !slices.ContainsFunc(ranges, func(r slotRange) bool { return r.addr == old.addr }) {
			t.onReplaced(old.addr)
		}
	}
}

// invalidate notes that a connection to addr has ended. rejection is the cause, or "" if it was
// lost. The next call of address asks again.
func (t *topology) invalidate(addr, rejection string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	prefix, _, _ := strings.Cut(rejection, " ")
	if prefix == "MOVED" || prefix == "ASK" || prefix == "CLUSTERDOWN" {
		t.single = false
	}
	if t.single {
		return
	}
	if addr != "" && !t.stale && !slices.ContainsFunc(t.ranges, func(r slotRange) bool { return r.addr == addr }) {
		return // the server was replaced already
	}
	t.stale = true
	t.failed = addr
	if words := strings.Fields(rejection); len(words) == 3 && prefix == "MOVED" {
		t.moved = nodeAddr(addr, words[2])
	}
}

// isSingle reports whether no other server can take a key.
func (t *topology) isSingle() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.single
}

// foundCluster says that the only seed is a node of a cluster.
func (t *topology) foundCluster() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.single = false
}

// watch refreshes every interval until ctx ends. Sentinels need it: the old primary
// accepts writes for seconds after it was replaced, and they are lost.
func (t *topology) watch(ctx context.Context, interval time.Duration) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		select {
		case <-ctx.Done():
			return
		case t.refreshing <- struct{}{}:
		}
		ask, cancel := context.WithTimeout(ctx, interval)
		_ = t.refresh(ask) // without a reply the topology stays as it is
		cancel()
		<-t.refreshing
	}
}

// nodeAddr returns the address in a node's "host:port". An empty host is that of the
// node which was asked; "?" is a host that is not known yet, and gives "".
func nodeAddr(asked, hostPort string) string {
	i := strings.LastIndexByte(hostPort, ':')
	if i < 0 {
		return ""
	}
	host := strings.Trim(hostPort[:i], "[]")
	switch host {
	case "":
		host, _, _ = net.SplitHostPort(asked)
	case "?":
		return ""
	}
	return net.JoinHostPort(host, hostPort[i+1:])
}

// errNoSlots means that a node is in cluster mode, but not yet part of a cluster.
var errNoSlots = errors.New("no slot has a server")

// askCluster asks a node of a cluster which server owns which slots.
func (c *Client) askCluster(ctx context.Context, addr string) ([]slotRange, error) {
	conn, err := c.dialServer(ctx, addr, "topology")
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	reply, err := conn.DoWithin(ctx, "CLUSTER", "SLOTS")
	if err != nil {
		return nil, err
	}
	ranges, err := parseSlots(addr, reply)
	if err != nil {
		return nil, &ConnError{Op: "CLUSTER SLOTS", Addr: addr, Err: err}
	}
	return ranges, nil
}

// parseSlots reads [[first, last, [host, port, …], replicas …], …], the reply of the
// node asked.
func parseSlots(asked string, reply any) (ranges []slotRange, err error) {
	rows, err := redis.Values(reply, nil)
	if err != nil {
		return nil, ProtocolError("the slots are not a list")
	}
	for _, row := range rows {
		part, _ := row.([]any)
		var first, last uint16
		var node []any
		if _, err := redis.Scan(part, &first, &last, &node); err != nil || len(node) < 2 {
			return nil, ProtocolError("a range of slots is not two numbers and a server")
		}
		host, _ := redis.String(node[0], nil) // nil stands for the host that was asked
		port, _ := node[1].(int64)
		if addr := nodeAddr(asked, host+":"+strconv.FormatInt(port, 10)); addr != "" {
			ranges = append(ranges, slotRange{first: first, last: last, addr: addr})
		}
	}
	if len(ranges) == 0 {
		return nil, errNoSlots
	}
	return ranges, nil
}

// askSentinel asks a sentinel for the primary, and the primary whether it is one: a
// sentinel names a new primary before it was promoted, and the old one if it was cut off
// from the others.
func (c *Client) askSentinel(ctx context.Context, addr string) ([]slotRange, error) {
	primary, err := c.primaryBySentinel(ctx, addr)
	if err != nil {
		return nil, err
	}
	all := []slotRange{{last: keyspace.Slots - 1, addr: primary}}
	if known, ok := c.topology.owner(0); ok && known == primary {
		return all, nil
	}
	conn, err := c.dialServer(ctx, primary, "topology")
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	role, err := redis.Values(conn.DoWithin(ctx, "ROLE"))
	if err != nil {
		return nil, err
	}
	if len(role) == 0 {
		return nil, &ConnError{Op: "ROLE", Addr: primary, Err: ProtocolError("the role is empty")}
	}
	if name, _ := redis.String(role[0], nil); name != "master" {
		return nil, Rejection(opConnect, primary, "READONLY the sentinel at "+addr+" names a server that is not a primary")
	}
	return all, nil
}

func (c *Client) primaryBySentinel(ctx context.Context, addr string) (string, error) {
	conn, err := c.dial(ctx, addr, c.ep.sentinelUser, c.ep.sentinelPassword, 0)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	at, err := redis.Strings(conn.DoWithin(ctx, "SENTINEL", "get-master-addr-by-name", c.ep.primary))
	switch {
	case errors.Is(err, redis.ErrNil):
		return "", &evtlog.ConfigError{Field: "URL", Reason: "the sentinel at " + addr + " watches no primary called " + c.ep.primary}
	case err != nil:
		return "", err
	case len(at) != 2:
		return "", &ConnError{Op: "SENTINEL", Addr: addr, Err: ProtocolError("the address is not a host and a port")}
	}
	return net.JoinHostPort(at[0], at[1]), nil
}
