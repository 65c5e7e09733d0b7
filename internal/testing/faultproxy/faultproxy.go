// Package faultproxy is a TCP proxy that injects network faults between a test and a Redis server.
// It can close a connection after a given number of bytes, drop or delay replies, and block all
// traffic.
//
// A fault takes effect when its method is called. Bytes and replies are counted across all
// connections, so keep the other connections idle if the fault must hit a particular one.
package faultproxy

import (
	"bufio"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"testing"
	"time"
)

// noLimit means that no cut is armed.
const noLimit = -1

// Proxy is one listening address in front of one server. Its methods are safe
// for concurrent use.
type Proxy struct {
	// Addr is "127.0.0.1:port".
	Addr string

	listener net.Listener
	done     sync.WaitGroup

	mu       sync.Mutex
	changed  *sync.Cond
	target   string
	conns    map[*pipe]bool
	accepted int
	raw      bool
	closed   bool

	// requestsLeft and repliesLeft are the bytes until a cut.
	requestsLeft, repliesLeft int
	// The next skip replies pass, and the swallow replies after them are dropped.
	skip, swallow int
	delay         time.Duration
	trickle       bool
	silent        bool
	refusing      bool
	postponed     *postponement
	rewrite       func(reply []byte) []byte
}

// Start listens in front of target, "host:port", until the test ends.
func Start(t testing.TB, target string) *Proxy {
	t.Helper()
	p, err := Listen(target)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

// Listen is like Start for use outside of a test. The proxy runs until Close is called.
func Listen(target string) (*Proxy, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("faultproxy: %w", err)
	}
	p := &Proxy{
		Addr: listener.Addr().String(), listener: listener, target: target,
		conns: map[*pipe]bool{}, requestsLeft: noLimit, repliesLeft: noLimit,
	}
	p.changed = sync.NewCond(&p.mu)
	p.done.Go(p.accept)
	return p, nil
}

// StartRaw is like Start for a protocol other than RESP. See [Proxy.Raw].
func StartRaw(t testing.TB, target string) *Proxy {
	t.Helper()
	p := Start(t, target)
	p.Raw()
	return p
}

// Raw makes new connections treat the result of each network read as one reply, instead of parsing
// RESP.
func (p *Proxy) Raw() { p.set(func() { p.raw = true }) }

// URL returns the redis:// URL of database 0 through the proxy.
func (p *Proxy) URL() string { return "redis://" + p.Addr + "/0" }

// Accepted returns how many connections were ever made.
func (p *Proxy) Accepted() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.accepted
}

// Open returns how many connections are open now.
func (p *Proxy) Open() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}

// CutAll closes every open connection.
func (p *Proxy) CutAll() {
	p.mu.Lock()
	open := slices.Collect(maps.Keys(p.conns))
	p.mu.Unlock()
	for _, c := range open {
		c.close()
	}
}

// CutRequests lets n more bytes through to the server, and cuts the connection
// that wants to send the next one. The server has then got exactly n bytes.
func (p *Proxy) CutRequests(n int) { p.set(func() { p.requestsLeft = n }) }

// CutReplies lets n more bytes of replies through, and cuts the connection that
// has the next one. The server has done what it was asked.
func (p *Proxy) CutReplies(n int) { p.set(func() { p.repliesLeft = n }) }

// Swallow lets skip more replies through and drops the n after them. The
// connection stays open.
func (p *Proxy) Swallow(skip, n int) { p.set(func() { p.skip, p.swallow = skip, n }) }

// Rewrite passes each reply through f, which returns what the client gets. f may block that
// connection, and is called for several connections at once.
func (p *Proxy) Rewrite(f func(reply []byte) []byte) { p.set(func() { p.rewrite = f }) }

func (p *Proxy) rewritten(reply []byte) []byte {
	p.mu.Lock()
	rewrite := p.rewrite
	p.mu.Unlock()
	if rewrite == nil {
		return reply
	}
	return rewrite(reply)
}

// Swallowing reports how many replies are still to be dropped.
func (p *Proxy) Swallowing() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.swallow
}

// Delay holds every reply back for d from now on.
func (p *Proxy) Delay(d time.Duration) { p.set(func() { p.delay = d }) }

// Trickle passes everything on in pieces of a few bytes from now on.
func (p *Proxy) Trickle(on bool) { p.set(func() { p.trickle = on }) }

// Silence holds everything back, in both directions and on new connections too, as a network
// that drops packets does. When it ends, the held bytes are delivered.
func (p *Proxy) Silence(on bool) { p.set(func() { p.silent = on }) }

// Refuse closes new connections at once.
func (p *Proxy) Refuse(on bool) { p.set(func() { p.refusing = on }) }

// Retarget sends new connections to another server, as a failover behind one
// address does.
func (p *Proxy) Retarget(target string) { p.set(func() { p.target = target }) }

// Heal ends all faults except Rewrite.
func (p *Proxy) Heal() {
	p.set(func() {
		p.requestsLeft, p.repliesLeft = noLimit, noLimit
		p.skip, p.swallow, p.delay, p.postponed = 0, 0, 0, nil
		p.silent, p.refusing, p.trickle = false, false, false
	})
}

func (p *Proxy) set(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	p.changed.Broadcast()
}

// Close stops listening, ends every connection and waits until they have ended.
func (p *Proxy) Close() {
	p.set(func() { p.closed = true })
	_ = p.listener.Close()
	p.CutAll()
	p.done.Wait()
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.mu.Lock()
		p.accepted++
		target, rejected := p.target, p.refusing || p.closed
		p.mu.Unlock()
		if rejected {
			_ = client.Close()
			continue
		}
		server, err := net.Dial("tcp", target)
		if err != nil {
			_ = client.Close()
			continue
		}
		p.start(&pipe{p: p, client: client, server: server})
	}
}

func (p *Proxy) start(c *pipe) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		go c.close()
		return
	}
	p.conns[c] = true
	p.done.Go(c.requests)
	p.done.Go(c.replies)
}

// pipe is one connection through the proxy.
type pipe struct {
	p              *Proxy
	client, server net.Conn
	gone           bool // guarded by p.mu
}

func (c *pipe) close() {
	c.p.set(func() {
		c.gone = true
		delete(c.p.conns, c)
	})
	_ = c.client.Close()
	_ = c.server.Close()
}

func (c *pipe) requests() {
	buf := make([]byte, 64<<10)
	for late := false; !late; { // after a postponed request, its reply ends the connection
		n, err := c.client.Read(buf)
		if err != nil {
			c.close()
			return
		}
		late = c.awaitTurn(buf[:n])
		if !c.forward(c.server, buf[:n], &c.p.requestsLeft) {
			c.close()
			return
		}
	}
}

func (c *pipe) replies() {
	defer c.close()
	next := c.nextReply()
	for {
		reply, err := next()
		if err != nil {
			return
		}
		if c.p.swallows() {
			continue
		}
		reply = c.p.rewritten(reply)
		if !c.hold() || !c.forward(c.client, reply, &c.p.repliesLeft) {
			return
		}
	}
}

// nextReply returns a function that reads the next reply. A reply is valid until the next
// call.
func (c *pipe) nextReply() func() ([]byte, error) {
	c.p.mu.Lock()
	raw := c.p.raw
	c.p.mu.Unlock()
	if raw {
		buf := make([]byte, 64<<10)
		return func() ([]byte, error) {
			n, err := c.server.Read(buf)
			return buf[:n], err
		}
	}
	in := bufio.NewReaderSize(c.server, 64<<10)
	var reply []byte
	return func() (_ []byte, err error) {
		reply, err = readReply(in, reply[:0])
		return reply, err
	}
}

// swallows reports whether the reply that just came is to be dropped.
func (p *Proxy) swallows() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.swallow == 0:
		return false
	case p.skip > 0:
		p.skip--
		return false
	}
	p.swallow--
	return true
}

// hold waits for the delay. It returns false if the connection was closed meanwhile.
func (c *pipe) hold() bool {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	if c.p.delay > 0 {
		c.pause(c.p.delay)
	}
	return !c.gone
}

// pause waits for d, or until the connection is closed. The caller holds the proxy's mutex.
func (c *pipe) pause(d time.Duration) {
	until := time.Now().Add(d)
	timer := time.AfterFunc(d, func() { c.p.set(func() {}) })
	defer timer.Stop()
	for !c.gone && time.Now().Before(until) {
		c.p.changed.Wait()
	}
}

// forward forwards bytes, up to the cut. It returns false if the connection must be closed.
func (c *pipe) forward(to net.Conn, b []byte, left *int) bool {
	c.p.mu.Lock()
	for c.p.silent && !c.gone {
		c.p.changed.Wait()
	}
	cut := *left != noLimit && len(b) > *left
	if cut {
		b = b[:*left]
		// A cut happens once. Then connections work again.
		*left = noLimit
	} else if *left != noLimit {
		*left -= len(b)
	}
	gone, trickle := c.gone, c.p.trickle
	c.p.mu.Unlock()
	if gone {
		return false
	}
	for ; trickle && len(b) > 7; b = b[7:] {
		if _, err := to.Write(b[:7]); err != nil {
			return false
		}
	}
	_, err := to.Write(b)
	return err == nil && !cut
}
