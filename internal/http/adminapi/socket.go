package adminapi

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/http/httpio"
)

const (
	// replyTimeout is how long clients may take to receive their replies once a stop has begun.
	replyTimeout = 2 * time.Second
	// drainTimeout is how long a stop waits for all requests.
	drainTimeout = 10 * time.Second
)

// socket is the HTTP server on the admin socket.
type socket struct {
	server  *http.Server
	streams *httplog.Handler
	log     *slog.Logger
	// listenerClosed is closed when the listener is, and drained when all requests have ended too.
	listenerClosed, drained chan struct{}
}

// ServeSocket serves all commands on the admin socket of [Config.Directory], until the directory's runtime stops.
// If the socket cannot be created, ServeSocket logs the reason, because the process is useful without the socket.
func (a *API) ServeSocket() {
	if err := a.listen(); err != nil {
		a.cfg.Logger.Warn("cannot create the admin socket, commands with --data will fail", "err", err)
	}
}

func (a *API) listen() error {
	streams, err := httplog.New(a.cfg.Runtime, httplog.Options{Authorize: httplog.Public, Open: streamOfRequest, MaxBody: maxAppendBytes, Logger: a.cfg.Logger})
	if err != nil {
		return err
	}
	listener, err := a.cfg.Directory.Listen()
	if err != nil {
		return err
	}
	a.socket = &socket{
		server: &http.Server{
			Handler: a.socketRoutes(), ReadHeaderTimeout: httpio.Timeout,
			ErrorLog: slog.NewLogLogger(a.cfg.Logger.Handler(), slog.LevelWarn),
		},
		streams: streams, log: a.cfg.Logger, listenerClosed: make(chan struct{}), drained: make(chan struct{}),
	}
	a.cfg.Directory.OnDrain(a.Stop)
	go a.socket.serve(listener)
	return nil
}

// socketRoutes returns the handler of the admin socket. It requires no token, because anyone who
// can connect could also modify the directory's files.
func (a *API) socketRoutes() http.Handler {
	// The sender is named after the flag that selects the socket, and has the highest permission.
	owner := Sender{Name: "--data", Permission: operation.Remove}
	mux := http.NewServeMux()
	handle := func(pattern string, timeout time.Duration, serve http.HandlerFunc) {
		mux.Handle(pattern, httpio.Deadlines(serve, timeout))
	}
	handle("POST "+operation.Path, httpio.Timeout, func(w http.ResponseWriter, r *http.Request) { a.ServeOperation(w, r, owner) })
	handle("GET "+BackupPath, BackupTimeout, func(w http.ResponseWriter, r *http.Request) { a.ServeBackup(w, r, owner.Permission) })
	handle("GET /", httpio.Timeout, a.serveStream)
	handle("POST /", httpio.Timeout, a.serveAppend)
	return mux
}

func (s *socket) serve(listener net.Listener) {
	var connections sync.WaitGroup // http.Server.Close does not wait for their handlers
	s.server.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			connections.Add(1)
		case http.StateClosed:
			connections.Done()
		}
	}
	if err := s.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		s.log.Error("admin socket failed, commands with --data will fail until a restart", "err", err)
	}
	close(s.listenerClosed)
	connections.Wait()
	close(s.drained)
}

func (s *socket) stop(ctx context.Context) {
	timeout := drainTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	replies, cancelReplies := context.WithTimeout(ctx, min(replyTimeout, timeout/2))
	defer cancelReplies()
	s.streams.Drain()
	if err := s.server.Shutdown(replies); err != nil {
		s.log.Warn("shutdown interrupted commands on the admin socket", "err", errors.Join(err, s.server.Close()))
	}
	<-s.listenerClosed // wait even if ctx has ended, because closing later could unlink the next owner's socket
	select {
	case <-s.drained:
	case <-ctx.Done(): // for example, an append is blocked because the disk is full; it fails once the directory is closed
	}
}
