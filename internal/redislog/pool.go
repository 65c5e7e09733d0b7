package redislog

import (
	"context"
	"sync"
	"time"

	"github.com/gomodule/redigo/redis"
)

const (
	// After idleCheck without a command, a connection is checked with a PING before it is
	// used, and after idleClose it is closed. After maxAge it is replaced, so that a changed
	// address is found without a failure.
	idleCheck = 10 * time.Second
	idleClose = time.Minute
	maxAge    = 30 * time.Minute
)

// pools holds the connections for short commands, one pool for each server.
type pools struct {
	mu     sync.Mutex
	byAddr map[string]*pool
}

// pool holds the connections to one server.
type pool struct {
	// busy has a token for each connection in use.
	busy chan struct{}

	mu sync.Mutex
	// server is the replication id of the server.
	server string
	// idle are the connections that are not in use. The one that was used last is the last.
	idle []*wire
	// dropped is true if the connections in use are closed when they return.
	dropped bool
}

func (c *Client) pool(addr string) *pool {
	c.pools.mu.Lock()
	defer c.pools.mu.Unlock()
	p := c.pools.byAddr[addr]
	if p == nil {
		p = &pool{busy: make(chan struct{}, c.cfg.PoolSize), dropped: c.closed.Load()}
		c.pools.byAddr[addr] = p
	}
	return p
}

// drop closes the connections to a server, and those in use when they return to the pool.
func (p *pools) drop(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pool := p.byAddr[addr]; pool != nil {
		pool.drop()
		delete(p.byAddr, addr)
	}
}

func (p *pool) closeIdle() {
	for w := p.last(); w != nil; w = p.last() {
		_ = w.close()
	}
}

func (p *pool) drop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.idle {
		_ = w.close()
	}
	p.idle, p.dropped = nil, true
}

// take returns an idle connection or makes one. While PoolSize are in use, it waits.
func (c *Client) take(ctx context.Context, p *pool, addr, op string) (*wire, error) {
	select {
	case p.busy <- struct{}{}:
	case <-ctx.Done():
		return nil, &ConnError{Op: op, Addr: addr, Err: context.Cause(ctx)}
	}
	for w := p.last(); w != nil; w = p.last() {
		if time.Since(w.used) < idleCheck {
			return w, nil
		}
		if _, err := w.ask(ctx, "PING"); err == nil {
			return w, nil
		}
		_ = w.close()
		if ctx.Err() != nil {
			break // the next one would be closed as well
		}
	}
	w, err := c.connect(ctx, addr, "commands")
	if err == nil {
		err = w.closeIfUnsupported(ctx)
	}
	if err != nil {
		<-p.busy
		return nil, err
	}
	c.identify(ctx, p, w)
	return w, nil
}

// identify asks a server for its replication id, which changes with each start and failover.
func (c *Client) identify(ctx context.Context, p *pool, w *wire) {
	info, _ := w.ask(ctx, "INFO", "replication") // if it is refused, each connection counts as a restart
	text, _ := redis.String(info, nil)
	id := infoField(text, "master_replid")
	p.mu.Lock()
	defer p.mu.Unlock()
	if id == "" || id != p.server {
		p.server = id
		c.restarts.Add(1)
	}
}

// last takes the idle connection that was used last, or returns nil.
func (p *pool) last() *wire {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.idle) > 0 && time.Since(p.idle[0].used) > idleClose {
		_ = p.idle[0].close()
		p.idle = p.idle[1:]
	}
	n := len(p.idle)
	if n == 0 {
		return nil
	}
	w := p.idle[n-1]
	p.idle = p.idle[:n-1]
	return w
}

// put takes a connection back.
func (p *pool) put(w *wire) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w.used = time.Now()
	if w.err != nil || p.dropped || w.used.Sub(w.made) > maxAge {
		_ = w.close()
	} else {
		p.idle = append(p.idle, w)
	}
	<-p.busy
}
