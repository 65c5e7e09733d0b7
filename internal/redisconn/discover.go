package redisconn

import (
	"context"
	"errors"
	"net"
	"strconv"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/keyspace"
)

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
