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

// topology maps each key to its current server: the only server, the cluster node that owns the
// key's slot, or the primary that the sentinels report. The map is fetched on first use, and again
// after a redirection or a lost connection.
type topology struct {
	// seeds are the servers of the URL.
	seeds []string
	// discover asks one server which server owns which slots.
	discover func(ctx context.Context, addr string) ([]slotRange, error)
	// sentinels is true if the seeds are sentinels, in which case only the seeds can be asked.
	sentinels bool
	// onReplaced is called with the address of a server that owns nothing any more.
	onReplaced func(addr string)

	// refreshing is a lock that allows one refresh at a time. It is a channel so that waiters can
	// honour their contexts.
	refreshing chan struct{}

	// mu guards the fields below. It is never held during I/O.
	mu sync.Mutex
	// single is true while the only seed is assumed to be a standalone server.
	single bool
	ranges []slotRange
	// stale is true if ranges must not be used for a new connection.
	stale bool
	// During a refresh, movedTo (the target of a MOVED reply) is asked first, and failedAddr (whose
	// connection was lost) is asked last.
	movedTo, failedAddr string
	// lastResponder answered the previous refresh, and is asked before the other seeds.
	lastResponder string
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

// address returns the server that owns a key.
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
		return addr, nil // another caller refreshed while this one waited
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
	first, err := t.address(ctx, "") // refreshes a stale map
	if err != nil {
		return []string{first}, err
	}
	if t.isSingle() {
		return []string{first}, nil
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
		if addr != "" && addr != t.failedAddr && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	add(t.movedTo)
	add(t.lastResponder)
	if !t.sentinels {
		for _, r := range t.ranges {
			add(r.addr)
		}
	}
	for _, addr := range t.seeds {
		add(addr)
	}
	if t.failedAddr != "" && !t.sentinels {
		list = append(list, t.failedAddr)
	}
	return list
}

// hedgeDelay is how long a refresh waits for one server before it also asks the next.
const hedgeDelay = 50 * time.Millisecond

// discovery is the result of asking one server.
type discovery struct {
	addr   string
	ranges []slotRange
	err    error
}

// refresh asks the candidates in order and uses the first successful reply, so an unresponsive
// server costs only hedgeDelay. The caller must hold t.refreshing.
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
			next = time.After(hedgeDelay)
			asking.Go(func() {
				ranges, err := t.discover(ctx, addr)
				results <- discovery{addr, ranges, err}
			})
		}
		select {
		case <-next:
		case d := <-results:
			if d.err == nil {
				t.update(d.addr, d.ranges)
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

// update stores the slot ranges that the server at addr reported.
func (t *topology) update(addr string, ranges []slotRange) {
	t.mu.Lock()
	before := t.ranges
	t.ranges = ranges
	t.stale = false
	t.movedTo, t.failedAddr = "", ""
	t.lastResponder = addr
	t.mu.Unlock()
	for _, old := range before {
		if !slices.ContainsFunc(ranges, func(r slotRange) bool { return r.addr == old.addr }) {
			t.onReplaced(old.addr)
		}
	}
}

// invalidate forces a refresh because a connection to addr has ended. rejection is the error reply
// that ended it, or "" if the connection broke.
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
	t.failedAddr = addr
	if words := strings.Fields(rejection); len(words) == 3 && prefix == "MOVED" {
		t.movedTo = nodeAddr(addr, words[2])
	}
}

// isSingle reports whether no other server can take a key.
func (t *topology) isSingle() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.single
}

// markCluster records that the only seed has turned out to be a cluster node.
func (t *topology) markCluster() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.single = false
}

// watch refreshes periodically until ctx ends. With Sentinel, errors alone are not enough, because
// a replaced primary keeps accepting writes for several seconds, and those writes are lost.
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

// nodeAddr normalises a "host:port" that a cluster node reported. An empty host means the node that
// was asked. For "?", which means an unknown host, nodeAddr returns "".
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
var errNoSlots = errors.New("the cluster has no assigned slots")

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
		return nil, ProtocolError("the CLUSTER SLOTS reply is not a list")
	}
	for _, row := range rows {
		part, _ := row.([]any)
		var first, last uint16
		var node []any
		if _, err := redis.Scan(part, &first, &last, &node); err != nil {
			return nil, ProtocolError("malformed slot range")
		}
		if len(node) < 2 {
			return nil, ProtocolError("malformed slot range")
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

// askSentinel asks a sentinel for the primary, and confirms the answer with ROLE. A sentinel can
// report a new primary before its promotion, or the old primary during a network partition.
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
		return "", &evtlog.ConfigError{Field: "URL", Reason: "the sentinel at " + addr + " does not monitor a primary named " + c.ep.primary}
	case err != nil:
		return "", err
	case len(at) != 2:
		return "", &ConnError{Op: "SENTINEL", Addr: addr, Err: ProtocolError("malformed address of the primary")}
	}
	return net.JoinHostPort(at[0], at[1]), nil
}
