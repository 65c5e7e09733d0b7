// Package console provides a web interface for inspecting and operating an evtlog runtime. It shows
// each stream's traffic on a timeline, together with its records, consumer groups and storage
// tiers, as well as the health of the archive nodes and of the runtime's components.
//
// Mount the console under any prefix:
//
//	pages, err := console.New(rt, console.Options{})
//	mux.Handle("/console/", http.StripPrefix("/console", pages))
//
// The console does not authenticate users, and anyone who can reach it can read every record of the
// open streams. Wrap it in your own authentication middleware. An open page reconnects once a
// minute, so revoked access takes effect within that time.
//
// A value that could not be measured completely is shown as a lower bound or as "unknown". See
// docs/operate/monitoring.md for the load that the console causes.
package console

import (
	"context"
	"embed"
	"errors"
	"html/template"
	"net/http"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

//go:embed assets
var files embed.FS

// Options configures the console. The zero value gives a read-only console.
type Options struct {
	// Authorize is called before each [Action] that a user requests, such as pausing a group or
	// retrying a dead letter. Return nil to allow the action, or an error to show to the user.
	// Cross-site requests are rejected before Authorize is called. If Authorize is nil, the console
	// is read-only.
	Authorize func(r *http.Request, a Action) error
	// Nodes lists the addresses of the archive's Raft nodes. If it is empty, no node status is
	// shown.
	Nodes []string
	// NodeStatus returns the status of the node at address, and is required if Nodes is set. Pass
	// the Status method of the archive client. NodeStatus is called concurrently.
	NodeStatus func(ctx context.Context, address string) (archive.NodeStatus, error)
	// Server is the URL at which package httplog serves the streams, such as "/events". It may be
	// relative to the console. It is used as the --server flag in the evtlog commands that the
	// console offers for copying. If Server is empty, they use --data with the runtime's data
	// directory, if it has one.
	Server string
	// Marks optionally supplies annotations for the timelines, such as a deployment. Each mark is
	// placed at the time at which the console receives it.
	Marks <-chan Mark
}

type console struct {
	source       source
	collector    *collector
	index        *template.Template
	opts         Options
	directory    string // the runtime's data directory, or ""
	reads        httpio.ReadLimiter
	deadLetterMu sync.Mutex // serializes actions that create, retry or drop dead letters
}

// New returns an HTTP handler that serves the console for rt. It starts goroutines that sample the
// streams until rt stops, even while no page is open. New returns an error if rt is nil, or if opts
// sets Nodes without NodeStatus.
func New(rt *runtime.Runtime, opts Options) (http.Handler, error) {
	if rt == nil {
		return nil, errors.New("cannot create the console: the runtime must not be nil")
	}
	if len(opts.Nodes) > 0 && opts.NodeStatus == nil {
		return nil, errors.New("cannot create the console: Options.Nodes requires Options.NodeStatus")
	}
	index, err := template.ParseFS(files, "assets/index.html")
	if err != nil {
		return nil, err
	}
	src := source{rt}
	c := &console{source: src, collector: startCollector(src, opts), index: index, opts: opts, directory: rt.DataDirectory(), reads: httpio.NewReadLimiter()}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", c.serveIndex)
	mux.Handle("GET /assets/", http.FileServerFS(files))
	mux.HandleFunc("GET /live", c.serveLive)
	mux.HandleFunc("GET /records", c.withStream(c.serveRecords))
	mux.HandleFunc("GET /counts", c.withStream(c.serveCounts))
	mux.HandleFunc("GET /record", c.withStream(c.serveRecord))
	mux.HandleFunc("GET /tiers", c.limitReads(c.serveTiers))
	mux.HandleFunc("GET /components", c.serveComponents)
	mux.HandleFunc("GET /pending", c.withStream(c.servePending))
	mux.HandleFunc("GET /dead", c.withStream(c.serveDeadLetters))
	mux.HandleFunc("POST /act", c.serveAction)
	return httpio.Deadlines(secure(mux), httpio.Timeout), nil
}

// limitReads wraps a handler that reads the log, limiting its concurrency and its duration.
func (c *console) limitReads(read http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		leave, err := c.reads.Acquire(r.Context())
		if err != nil {
			reject(w, http.StatusServiceUnavailable, err)
			return
		}
		defer leave()
		ctx, cancel := context.WithTimeout(r.Context(), readTimeout)
		defer cancel()
		read(w, r.WithContext(ctx))
	}
}

// withStream is like limitReads, and also looks up the stream named in the query.
func (c *console) withStream(read func(http.ResponseWriter, *http.Request, *stream)) http.HandlerFunc {
	return c.limitReads(func(w http.ResponseWriter, r *http.Request) {
		name := evtlog.StreamName(r.URL.Query().Get("stream"))
		if s := c.collector.find(name); s != nil {
			read(w, r, s)
		} else {
			reject(w, http.StatusNotFound, notOpen(name))
		}
	})
}

// serveIndex serves the HTML of the single-page application. All its URLs are relative, so that the
// console works under any prefix.
func (c *console) serveIndex(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	_ = c.index.Execute(w, map[string]any{"Change": c.opts.Authorize != nil, "Server": c.opts.Server, "Directory": c.directory})
}

// contentSecurityPolicy restricts the page to resources from its own origin.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// secure adds protection against cross-site request forgery, and sets security headers.
func secure(h http.Handler) http.Handler {
	h = http.NewCrossOriginProtection().Handler(h)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Referrer-Policy", "same-origin")
		h.ServeHTTP(w, r)
	})
}
