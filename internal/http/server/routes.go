package server

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/http/adminapi"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/metrics"
)

const (
	openAPIPath = "/openapi.yaml"
	backupPath  = adminapi.BackupPath
)

//go:embed openapi.yaml
var openAPI []byte

// routes returns all routes of the public port but the console.
func (s *Server) routes() *http.ServeMux {
	streams := s.instrument(s.streams)
	mux := http.NewServeMux()
	mux.Handle("/", streams)
	if !s.cfg.HTTP.hasConsole() {
		mux.HandleFunc("GET "+consolePath+"{$}", serveConsoleDisabled)
		mux.Handle(strings.TrimSuffix(consolePath, "/"), streams) // no redirect: a stream may have this name
	}
	mux.HandleFunc("GET /{$}", s.serveHome)
	mux.Handle("GET "+backupPath, s.secrets.requireReadAll(httpio.Deadlines(http.HandlerFunc(s.serveBackup), adminapi.BackupTimeout)))
	mux.Handle("POST "+operation.Path, s.operationsHandler())
	mux.HandleFunc("GET "+openAPIPath, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/yaml")
		_, _ = w.Write(openAPI)
	})
	return mux
}

// shadowedByRoute reports whether the URL path of a stream is taken by one of the server's own
// routes.
func (c Config) shadowedByRoute(s Stream) bool {
	path := "/" + string(s.Name)
	return path == openAPIPath || path == backupPath || path == operation.Path || c.HTTP.hasConsole() && path+"/" == consolePath
}

// serveHome redirects to the console if it is enabled. It is unauthenticated, so it lists no
// streams.
func (s *Server) serveHome(w http.ResponseWriter, _ *http.Request) {
	if s.cfg.HTTP.hasConsole() {
		w.Header().Set("Location", "."+consolePath) // relative, because a proxy may add a prefix
		w.WriteHeader(http.StatusTemporaryRedirect)
	}
	fmt.Fprintf(w, "This is an evtlog server. Read with GET /STREAM and append with POST /STREAM.\nAPI description: %s\nConsole (if http.console is enabled): %s\n", openAPIPath, consolePath)
}

func serveConsoleDisabled(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, "the console is disabled; start the server with http.console: true, or with EVTLOG_HTTP_CONSOLE=true", http.StatusNotFound)
}

func (s *Server) consoleOptions() console.Options {
	opts := console.Options{Authorize: s.secrets.authorizeAction, Server: ".."}
	if nodes, ok := s.archive.(*client.Client); ok {
		opts.Nodes, opts.NodeStatus = s.cfg.Archive.Nodes, nodes.Status
	}
	return opts
}

// authorizeAction implements [console.Options.Authorize] by allowing only administrators.
func (s *secrets) authorizeAction(r *http.Request, _ console.Action) error {
	if !s.isAdmin(r) {
		return errors.New(`the token does not allow changes to consumer groups; log in with a token that has "admin" access`)
	}
	return nil
}

// newRegistry returns a registry with process metrics and, unless file is empty, the archive file's
// size.
func newRegistry(file string) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	if file != "" {
		promauto.With(registry).NewGaugeFunc(prometheus.GaugeOpts{Name: "evtlog_archive_file_bytes", Help: "Size of the archive file in bytes."}, func() float64 {
			info, err := os.Stat(file)
			if err != nil {
				return math.NaN()
			}
			return float64(info.Size())
		})
	}
	return registry
}

// registerDiskMetrics registers disk space metrics for the archive file and for a local bucket.
func (s *Server) registerDiskMetrics() {
	if file := s.cfg.Archive.File; file != "" {
		s.probes.registry.MustRegister(metrics.NewDisk("archive", filepath.Dir(file)))
	}
	if bucket := s.cfg.Archive.Bucket; bucket != "" && !strings.Contains(bucket, "://") {
		s.probes.registry.MustRegister(metrics.NewDisk("bucket", bucket))
	}
}

// instrument adds request metrics to next. Live reads are excluded from the latency histogram,
// because they wait by design.
func (s *Server) instrument(next http.Handler) http.Handler {
	define := promauto.With(s.probes.registry)
	next = promhttp.InstrumentHandlerCounter(define.NewCounterVec(prometheus.CounterOpts{
		Name: "evtlog_http_requests_total", Help: "Completed HTTP requests to streams, by method and status code.",
	}, []string{"method", "code"}), next)
	timed := promhttp.InstrumentHandlerDuration(define.NewHistogramVec(prometheus.HistogramOpts{
		Name: "evtlog_http_request_duration_seconds", Help: "Duration of HTTP appends and reads, excluding long polls and server-sent events.",
		Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9),
	}, []string{"method"}), next)
	live := promhttp.InstrumentHandlerInFlight(define.NewGauge(prometheus.GaugeOpts{
		Name: "evtlog_http_live_readers", Help: "Number of open long polls and server-sent event streams.",
	}), next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("live") != "" {
			live.ServeHTTP(w, r)
		} else {
			timed.ServeHTTP(w, r)
		}
	})
}

// handler returns the handler of the public port.
func (s *Server) handler() (http.Handler, error) {
	var err error
	s.streams, err = httplog.New(s.rt, httplog.Options{
		Authorize: s.secrets.authorize, IdempotencyScope: s.secrets.idempotencyScope, Open: s.catalog.openForRequest,
		Origins: s.cfg.HTTP.Origins, MaxLive: s.cfg.HTTP.MaxLive, Logger: s.log,
	})
	if err != nil {
		return nil, err
	}
	mux := s.routes()
	if s.cfg.HTTP.hasConsole() {
		page, err := console.New(s.rt, s.consoleOptions())
		if err != nil {
			return nil, err
		}
		prefix := strings.TrimSuffix(consolePath, "/")
		mux.Handle(consolePath, http.StripPrefix(prefix, s.secrets.requireReadAll(s.cancelOnStop(page))))
		mux.HandleFunc(prefix, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Location", "."+consolePath) // relative, because a proxy may add a prefix
			w.WriteHeader(http.StatusTemporaryRedirect)
		})
	}
	return mux, nil
}

// protect wraps the routes of the public port. Without tokens it prevents DNS rebinding, and with
// tokens it aborts downloads whose token is revoked.
func (s *Server) protect(routes http.Handler) http.Handler {
	if s.cfg.HTTP.Tokens == "" {
		return httpio.LoopbackOnly(routes, "set http.tokens to accept other host names")
	}
	return s.secrets.abortOnTokenChange(routes)
}

// cancelOnStop cancels the requests of a handler when Stop is called.
func (s *Server) cancelOnStop(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(s.stopping, cancel)()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}
