package httpio

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A connection is anonymous until it has carried an authenticated request. Anonymous connections occupy slots, which
// bound their memory. When the slots run out, the oldest holder is disconnected. Rejecting the newcomer instead would
// let an attacker lock out all new clients by holding the slots.
const (
	// maxAnonymous limits the anonymous connections of one port.
	maxAnonymous = 1024
	// anonymousGrace is how long a connection keeps that slot at least, so that a flood cannot displace a client
	// during its handshake. Further connections wait in the kernel's backlog.
	anonymousGrace = time.Second
	// maxLarge limits the anonymous connections that have sent more than largeBytes, which is enough for a TLS
	// handshake and ordinary headers. Parsed headers can take twenty times their size.
	maxLarge   = 64
	largeBytes = 8 << 10
	// maxMultiplexed limits the HTTP/2 requests on anonymous connections, because a few bytes start such a request.
	maxMultiplexed = 512
	// maxFrameBytes limits the buffer that the header of an HTTP/2 frame makes the server allocate.
	maxFrameBytes = 16 << 10
)

// LimitAnonymous bounds the memory that clients can occupy before they authenticate. It wraps server.Handler, sets
// server.ConnContext, and returns the listener to serve instead of socket, which must be a TCP listener.
//
// authenticated reports whether a request has valid credentials, which exempts its connection from the limits. It
// may be nil if no request has. The handler must still authorize each request.
func LimitAnonymous(server *http.Server, socket net.Listener, authenticated func(*http.Request) bool) net.Listener {
	g := &gate{
		Listener: socket, next: server.Handler, authenticated: authenticated, grace: anonymousGrace, freed: make(chan struct{}, 1),
		anonymous: slots{limit: maxAnonymous}, large: slots{limit: maxLarge}, multiplexed: slots{limit: maxMultiplexed},
	}
	server.Handler = g
	server.ConnContext = withGatedConn
	if server.HTTP2 == nil {
		server.HTTP2 = &http.HTTP2Config{}
	}
	server.HTTP2.MaxReadFrameSize = maxFrameBytes
	return g
}

// gate is both the listener and the outermost handler of a port.
type gate struct {
	net.Listener
	next          http.Handler
	authenticated func(*http.Request) bool
	grace         time.Duration
	// freed wakes Accept when a connection has left.
	freed chan struct{}

	mu                            sync.Mutex
	anonymous, large, multiplexed slots
}

// slots lists the holders of a limited resource, oldest first. A connection may hold several slots.
type slots struct {
	limit   int
	holders []*gatedConn
}

// add gives c a slot. If none was free, add takes the slot of the oldest holder, and returns that holder.
func (s *slots) add(c *gatedConn) (displaced *gatedConn) {
	if len(s.holders) >= s.limit {
		displaced = s.holders[0]
		s.remove(displaced)
	}
	s.holders = append(s.holders, c)
	return displaced
}

// remove frees one slot of c, if c has any.
func (s *slots) remove(c *gatedConn) {
	if i := slices.Index(s.holders, c); i >= 0 {
		s.holders = slices.Delete(s.holders, i, i+1)
	}
}

// Accept implements net.Listener.
func (g *gate) Accept() (net.Conn, error) {
	for wait := g.untilRoom(); wait > 0; wait = g.untilRoom() {
		select {
		case <-g.freed:
		case <-time.After(wait):
		}
	}
	socket, err := g.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &gatedConn{TCPConn: socket.(*net.TCPConn), gate: g, accepted: time.Now()}
	g.occupy(&g.anonymous, c)
	return c, nil
}

// untilRoom returns how long a new connection must wait before it can have a slot.
func (g *gate) untilRoom() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.anonymous.holders) < g.anonymous.limit {
		return 0
	}
	return g.grace - time.Since(g.anonymous.holders[0].accepted)
}

// occupy gives an anonymous connection one of the slots, and disconnects the holder that it displaces.
func (g *gate) occupy(s *slots, c *gatedConn) {
	var displaced *gatedConn
	g.mu.Lock()
	if !c.left.Load() {
		displaced = s.add(c)
	}
	g.mu.Unlock()
	if displaced != nil && !displaced.left.Load() {
		_ = displaced.Close()
	}
}

// leave frees the slots of a connection that has authenticated or is closed.
func (g *gate) leave(c *gatedConn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	c.left.Store(true)
	g.anonymous.remove(c)
	g.large.remove(c)
	select {
	case g.freed <- struct{}{}:
	default:
	}
}

// ServeHTTP implements http.Handler.
func (g *gate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c, gated := r.Context().Value(gatedConnKey{}).(*gatedConn)
	switch {
	case !gated || c.left.Load():
	case g.authenticated != nil && g.authenticated(r):
		g.leave(c)
	case r.ProtoMajor > 1:
		g.serveMultiplexed(c, w, r)
		return
	}
	g.next.ServeHTTP(w, r)
}

func (g *gate) serveMultiplexed(c *gatedConn, w http.ResponseWriter, r *http.Request) {
	g.occupy(&g.multiplexed, c)
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.multiplexed.remove(c)
	}()
	g.next.ServeHTTP(w, r)
	_ = http.NewResponseController(w).Flush() // keep the slot while the client does not accept the response
}

// gatedConn embeds the concrete type, because net/http looks for its methods CloseWrite and ReadFrom.
type gatedConn struct {
	*net.TCPConn
	gate     *gate
	accepted time.Time
	received atomic.Int64
	// left is true once the connection has authenticated or is closed.
	left atomic.Bool
}

type gatedConnKey struct{}

func withGatedConn(ctx context.Context, c net.Conn) context.Context {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	return context.WithValue(ctx, gatedConnKey{}, c)
}

// Read implements net.Conn.
func (c *gatedConn) Read(p []byte) (int, error) {
	n, err := c.TCPConn.Read(p)
	total := c.received.Add(int64(n))
	if total > largeBytes && total-int64(n) <= largeBytes {
		c.gate.occupy(&c.gate.large, c)
	}
	return n, err
}

// Close implements net.Conn.
func (c *gatedConn) Close() error {
	c.gate.leave(c)
	return c.TCPConn.Close()
}

// LimitConcurrency passes only a few requests to next at a time, and lets the others wait. Use it for an expensive
// page that needs no credentials, such as the metrics.
func LimitConcurrency(next http.Handler) http.Handler {
	limiter := NewReadLimiter()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		leave, err := limiter.Acquire(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		defer leave()
		next.ServeHTTP(w, r)
	})
}
