package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/metrics"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// listener is an http.Server on a port of its own.
type listener struct {
	address string
	server  *http.Server
	done    chan struct{}
}

// listenForProbes starts serving the health port. The port is unauthenticated and reveals stream
// names, so on a loopback address it checks the Host header to prevent DNS rebinding.
func (s *Server) listenForProbes() (*listener, error) {
	socket, err := net.Listen("tcp", s.cfg.Health.Listen)
	if err != nil {
		return nil, err
	}
	var handler http.Handler = &s.probes
	if httpio.IsLoopback(socket.Addr().String()) {
		handler = httpio.LoopbackOnly(handler, "set health.listen to a non-loopback address to accept other host names")
	}
	return s.serve(socket, handler, nil, nil), nil
}

// serve starts serving handler on socket in the background. It uses TLS unless tlsConfig is nil.
// authenticated is passed to [httpio.LimitAnonymous].
func (s *Server) serve(socket net.Listener, handler http.Handler, tlsConfig *tls.Config, authenticated func(*http.Request) bool) *listener {
	l := &listener{
		address: socket.Addr().String(),
		server: &http.Server{
			Handler: handler, TLSConfig: tlsConfig, MaxHeaderBytes: 32 << 10,
			// The streams and the console replace these timeouts with deadlines of their own.
			ReadTimeout: httpio.Timeout, WriteTimeout: 3 * httpio.Timeout, IdleTimeout: 2 * time.Minute,
			// The deadline of one response does not help if the whole connection is stuck.
			HTTP2: &http.HTTP2Config{WriteByteTimeout: httpio.Timeout},
		},
		done: make(chan struct{}),
	}
	socket = httpio.LimitAnonymous(l.server, socket, authenticated)
	serve := l.server.Serve
	if tlsConfig != nil {
		serve = func(socket net.Listener) error { return l.server.ServeTLS(socket, "", "") }
	}
	go func() {
		defer close(l.done)
		if err := serve(socket); !errors.Is(err, http.ErrServerClosed) {
			s.fail(fmt.Errorf("listener on %s failed: %w", l.address, err))
		}
	}()
	return l
}

// stop waits for running requests, and disconnects them if ctx ends first. That is logged but is
// not an error, because any slow client can cause it.
func (l *listener) stop(ctx context.Context, log *slog.Logger) {
	if err := l.server.Shutdown(ctx); err != nil {
		log.Warn("shutdown interrupted HTTP requests", "address", l.address, "err", errors.Join(err, l.server.Close()))
	}
	<-l.done
}

// probes is the handler of the health port. /livez succeeds while the process runs, /readyz
// succeeds while clients are served, and /metrics serves Prometheus. A degraded or recovering
// component does not fail /readyz, because another process would face the same outage.
type probes struct {
	// rt is nil while the server starts or stops.
	rt       atomic.Pointer[runtime.Runtime]
	registry *prometheus.Registry
	// metrics is set before rt.
	metrics http.Handler
}

// observe must be called before any stream is opened, so that the metrics include the losses and
// recoveries of the start.
func (p *probes) observe(rt *runtime.Runtime) { p.registry.MustRegister(metrics.New(rt)) }

func (p *probes) serve(rt *runtime.Runtime) {
	p.metrics = httpio.LimitConcurrency(promhttp.HandlerFor(p.registry, promhttp.HandlerOpts{}))
	p.rt.Store(rt)
}

func (p *probes) stop() { p.rt.Store(nil) }

// ServeHTTP implements http.Handler.
func (p *probes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	rt := p.rt.Load()
	switch path := r.URL.Path; {
	case path == "/livez":
		fmt.Fprintln(w, "ok")
	case path != "/readyz" && path != "/metrics":
		http.NotFound(w, r)
	case rt == nil:
		http.Error(w, "starting or stopping", http.StatusServiceUnavailable)
	case path == "/metrics":
		p.metrics.ServeHTTP(w, r)
	default:
		serveReadiness(w, rt)
	}
}

// serveReadiness responds to /readyz, listing the components that are not ready. Because the port
// is unauthenticated, it omits their errors, which may contain record keys, addresses and paths.
// Only a full disk is disclosed.
func serveReadiness(w http.ResponseWriter, rt *runtime.Runtime) {
	health := rt.Health()
	if !slices.Contains([]notice.State{notice.Ready, notice.Recovering, notice.Degraded}, health.State) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	fmt.Fprintln(w, health.State)
	for _, c := range health.Components {
		switch {
		case c.State == notice.Ready:
		case errors.Is(c.Err, evtlog.ErrNoSpace):
			fmt.Fprintf(w, "%s %s: no space left on the disk\n", c.Path, c.State)
		default:
			fmt.Fprintln(w, c.Path, c.State)
		}
	}
}
