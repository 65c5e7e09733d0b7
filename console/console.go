// Package console is a web page about a running evtlog runtime: its streams on a time
// axis with the archive's edge and the lag of each group, their records, the nodes of
// the archive, and the state of all components.
//
// Mount it under any prefix:
//
//	pages, err := console.New(rt, console.Options{})
//	mux.Handle("/console/", http.StripPrefix("/console", pages))
//
// Everyone who reaches the handler can read every record of the open streams. Put
// your own log-in in front of it. An open page passes it again once a minute.
//
// The page shows what was measured, a lower bound, or "unknown"; docs/console.md has the costs.
//
// A request goes from console.go to live.go, which sends the samples of collector.go, or to a file
// that measures on demand: counts.go, records.go, pending.go, tiers.go.
package console

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

//go:embed assets
var files embed.FS

// Options configure the console. The zero value shows all data of the runtime, and allows no
// changes.
type Options struct {
	// Authorize decides about each change that is requested on the page: a group that is
	// paused, resumed or moved, a pending record that is retried or dead-lettered, dead
	// letters that are retried or dropped. The error is shown to that person. nil rejects
	// all, and the page does not offer them. Cross-site requests are rejected before.
	Authorize func(r *http.Request, a Action) error
	// Nodes are the addresses of the archive's nodes, and NodeStatus asks one of them:
	// it is the method Status of the archive's client. Without them the page has no
	// table of nodes.
	Nodes      []string
	NodeStatus func(ctx context.Context, address string) (archive.NodeStatus, error)
	// Server is the URL at which package httplog serves the streams, such as "/events". It may be
	// relative to the page. The commands that the page offers to copy get it as --server. With "" they
	// name no server.
	Server string
	// Marks are moments that the program wants to see on the time axis, such as a
	// deployment. nil means none.
	Marks <-chan Mark
}

type console struct {
	source    source
	collector *collector
	index     *template.Template
	opts      Options
	reads     httpio.Reads
	resolving sync.Mutex // held while a dead letter is made, retried or dropped
}

// New returns the console of a runtime. It watches the streams from now on, also
// while no page is open, and ends when the runtime has stopped.
func New(rt *runtime.Runtime, opts Options) (http.Handler, error) {
	if rt == nil {
		return nil, errors.New("console: there is no runtime: start it first")
	}
	if len(opts.Nodes) > 0 && opts.NodeStatus == nil {
		return nil, errors.New("console: Options.Nodes needs Options.NodeStatus, which asks them")
	}
	index, err := template.ParseFS(files, "assets/index.html")
	if err != nil {
		return nil, err
	}
	src := source{rt}
	c := &console{source: src, collector: collect(src, opts), index: index, opts: opts, reads: httpio.NewReads()}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", c.page)
	mux.Handle("GET /assets/", http.FileServerFS(files))
	mux.HandleFunc("GET /live", c.live)
	mux.HandleFunc("GET /records", c.reading(c.records))
	mux.HandleFunc("GET /counts", c.reading(c.counts))
	mux.HandleFunc("GET /record", c.reading(c.record))
	mux.HandleFunc("GET /tiers", c.limited(c.tiers))
	mux.HandleFunc("GET /components", c.components)
	mux.HandleFunc("GET /pending", c.reading(c.pending))
	mux.HandleFunc("GET /dead", c.reading(c.dead))
	mux.HandleFunc("POST /act", c.act)
	return httpio.Deadlines(secure(mux), httpio.Timeout), nil
}

// limited makes a handler that reads the log wait while too many reads are running.
func (c *console) limited(read http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		leave, err := c.reads.Enter(r.Context())
		if err != nil {
			reject(w, http.StatusServiceUnavailable, err)
			return
		}
		defer leave()
		ctx, cancel := context.WithTimeout(r.Context(), readTime)
		defer cancel()
		read(w, r.WithContext(ctx))
	}
}

// reading is limited for a request that names a stream.
func (c *console) reading(read func(http.ResponseWriter, *http.Request, *stream)) http.HandlerFunc {
	return c.limited(func(w http.ResponseWriter, r *http.Request) {
		name := evtlog.StreamName(r.URL.Query().Get("stream"))
		if s := c.collector.find(name); s != nil {
			read(w, r, s)
		} else {
			reject(w, http.StatusNotFound, notOpen(name))
		}
	})
}

// page serves the only page; its script shows the screens. All addresses in it are
// relative, so it works under any prefix.
func (c *console) page(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	_ = c.index.Execute(w, map[string]any{"Change": c.opts.Authorize != nil, "Server": c.opts.Server})
}

// policy lets a page load and call only what comes from its own server.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// secure rejects requests that another site makes a browser send, and forbids the
// browser to load anything from elsewhere.
func secure(h http.Handler) http.Handler {
	h = http.NewCrossOriginProtection().Handler(h)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Referrer-Policy", "same-origin")
		h.ServeHTTP(w, r)
	})
}

// The kinds of Action.
const (
	// Pause and Resume stop and continue the members of a group, in all processes.
	Pause  = "pause"
	Resume = "resume"
	// Move gives a group another position.
	Move = "move"
	// Retry gives the record of a dead letter to its group again. Drop takes the
	// letter off the list; the record stays in the log.
	Retry = "retry"
	Drop  = "drop"
	// RetryAll is Retry for all open letters of a group.
	RetryAll = "retry-all"
	// RetryNow ends the pause of a pending record. DeadLetterNow moves one to the dead letters.
	RetryNow      = "retry-now"
	DeadLetterNow = "dead-letter-now"
)

// Action is something that a person wants to change.
type Action struct {
	Do     string            `json:"do"`
	Stream evtlog.StreamName `json:"stream"`
	Group  string            `json:"group"`
	// To is the new position of Move: "head", "end", an id, an instant in RFC 3339, or
	// how long ago, as in "12 min ago" or "90s".
	To string `json:"to,omitempty"`
	// Letter is the id of the dead letter of Retry and Drop.
	Letter evtlog.ID `json:"letter,omitzero"`
	// Record is the id of the pending record of RetryNow and DeadLetterNow.
	Record evtlog.ID `json:"record,omitzero"`
	// DryRun changes nothing, and says what would happen.
	DryRun bool `json:"dry_run"`
}

// actionTime bounds one action. A pause waits for the handlers that run.
const actionTime = 30 * time.Second

// act carries out an action: POST act with an Action as JSON. It replies with {"text"}, what
// happened in words for the page.
func (c *console) act(w http.ResponseWriter, r *http.Request) {
	var a Action
	body := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4<<10))
	body.DisallowUnknownFields() // with a misspelt dry_run, the action would be carried out
	if err := body.Decode(&a); err != nil {
		reject(w, http.StatusBadRequest, fmt.Errorf("the body is no action: %w", err))
		return
	}
	if !c.source.isOpen(a.Stream) {
		reject(w, http.StatusNotFound, notOpen(a.Stream))
		return
	}
	if err := c.authorize(r, a); err != nil {
		reject(w, http.StatusForbidden, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), actionTime)
	defer cancel()
	text, err := c.do(ctx, a)
	if err != nil {
		reject(w, http.StatusConflict, err)
		return
	}
	c.collector.measureSoon()
	replyJSON(w, map[string]string{"text": text})
}

func (c *console) authorize(r *http.Request, a Action) error {
	if c.opts.Authorize == nil {
		return errors.New("this console is read only: the program gave no Options.Authorize")
	}
	return c.opts.Authorize(r, a)
}

// do carries out an action and says in words what happened, or what would.
func (c *console) do(ctx context.Context, a Action) (text string, err error) {
	sys := &operation.System{Served: c.source.Runtime, Matched: true}
	switch a.Do {
	case Pause:
		if a.DryRun {
			return "Its members finish the records that they are handling, then pause.", nil
		}
		_, err := operation.SetPaused{Stream: a.Stream, Group: a.Group, Paused: true}.Run(ctx, sys)
		return "Paused.", err
	case Resume:
		if a.DryRun {
			return "Its members continue where they stopped.", nil
		}
		_, err := operation.SetPaused{Stream: a.Stream, Group: a.Group}.Run(ctx, sys)
		return "Resumed.", err
	case Move:
		to, err := timearg.Position(a.To, time.Now())
		if err != nil {
			return "", err
		}
		report, err := operation.Seek{Stream: a.Stream, Group: a.Group, To: to, DryRun: a.DryRun}.Run(ctx, sys)
		return sayMove(report), err
	case Retry, Drop:
		return c.retryOrDrop(ctx, sys, a)
	case RetryAll:
		return c.retryAll(ctx, sys, a)
	case RetryNow:
		if a.DryRun {
			return "Ends the pause before the record's next attempt.", nil
		}
		_, err := operation.RetryNow{Stream: a.Stream, Group: a.Group, Record: a.Record}.Run(ctx, sys)
		return "Asked for the next attempt of " + a.Record.String() + ".", err
	case DeadLetterNow:
		return c.deadLetterNow(ctx, sys, a)
	}
	return "", fmt.Errorf("there is no action %q", a.Do)
}

// retryOrDrop retries or drops a dead letter. One at a time: two clicks must not deliver a record
// twice.
func (c *console) retryOrDrop(ctx context.Context, sys *operation.System, a Action) (string, error) {
	c.resolving.Lock()
	defer c.resolving.Unlock()
	which := operation.Selection{Stream: a.Stream, Group: a.Group, IDs: []evtid.ID{a.Letter}}
	run := operation.RetryDeadLetters{Selection: which, DryRun: a.DryRun}.Run
	if a.Do == Drop {
		run = operation.DropDeadLetters{Selection: which, DryRun: a.DryRun}.Run
	}
	letters, err := run(ctx, sys)
	switch {
	case err != nil:
		return "", err
	case len(letters) == 0:
		return "", fmt.Errorf("the dead letter %s is gone: it was already retried or dropped", a.Letter)
	case a.Do == Drop && a.DryRun:
		return "Takes the letter off this list. The record itself stays in the log.", nil
	case a.Do == Drop:
		return "Dropped.", nil
	case a.DryRun:
		return "Gives the record to " + letters[0].Group + " again, under its id. No other group receives it.", nil
	}
	return "Queued for " + letters[0].Group + " again.", nil
}

// retryAll retries the open letters of a group.
func (c *console) retryAll(ctx context.Context, sys *operation.System, a Action) (string, error) {
	if a.Group == "" { // the operation would take the letters of all groups
		return "", errors.New("the action names no group")
	}
	c.resolving.Lock()
	defer c.resolving.Unlock()
	letters, err := operation.RetryDeadLetters{Selection: operation.Selection{Stream: a.Stream, Group: a.Group}, DryRun: a.DryRun}.Run(ctx, sys)
	records := sayCount(int64(len(letters)))
	switch {
	case errors.Is(err, evtlog.ErrUnreachable) && len(letters) > 0 && !a.DryRun:
		return "", fmt.Errorf("queued %s for %s again, but %w", records, a.Group, err)
	case err != nil:
		return "", err
	case len(letters) == 0:
		return "", fmt.Errorf("the group %s has no open dead letter", a.Group)
	case a.DryRun:
		return "Gives " + records + " to " + a.Group + " again, the oldest first. Other groups get nothing.", nil
	}
	return "Queued " + records + " for " + a.Group + " again.", nil
}

// deadLetterNow dead-letters a pending record. One at a time: two clicks must not make two letters.
func (c *console) deadLetterNow(ctx context.Context, sys *operation.System, a Action) (string, error) {
	if a.DryRun {
		return "Moves the record to the dead letters, from where it can be retried.", nil
	}
	c.resolving.Lock()
	defer c.resolving.Unlock()
	_, err := operation.DeadLetterNow{Stream: a.Stream, Group: a.Group, Record: a.Record}.Run(ctx, sys)
	return a.Record.String() + " is a dead letter now.", err
}

// sayCount puts a number of records into words.
func sayCount(n int64) string {
	switch n {
	case 0:
		return "none"
	case 1:
		return "1 record"
	}
	return fmt.Sprintf("%d records", n)
}

// sayMove puts a move into words.
func sayMove(r runtime.SeekReport) string {
	repeats, skips := "Repeats", "skips"
	if r.Done {
		repeats, skips = "Moved. It repeats", "and skips"
	}
	text := fmt.Sprintf("%s %s, %s %s.", repeats, sayCount(r.RepeatedRecords), skips, sayCount(r.SkippedRecords))
	if !r.Exact {
		text += " There may be more: part of them was trimmed and is in no archive."
	}
	return text
}
