// Package operation implements the administrative operations on streams, consumer groups and dead
// letters, so that they behave the same in the console, the admin API and the command line.
//
// An operation is a struct that holds its arguments, with a Run method that works on a [System].
// The command line either runs the operation itself or sends it to a server as JSON, so arguments
// and results must survive a JSON round trip.
//
// A stream is "served" if a long-running server or program already has it open. An operation opens
// any other stream in a temporary runtime.
//
// To add an operation, declare its type here and register it in
// internal/http/adminapi/operations.go.
package operation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// ErrNotFound is wrapped by errors about a stream, group, consumer or dead letter that does not
// exist.
var ErrNotFound = errors.New("not found")

// Permission is the access level that an operation requires. A higher level includes the lower
// ones.
type Permission int

const (
	// Read allows inspection and dry runs.
	Read Permission = iota
	// Change allows modifying groups and dead letters.
	Change
	// Remove allows trimming, erasing and deleting records.
	Remove
)

func (r Permission) unlessDryRun(dryRun bool) Permission {
	if dryRun {
		return Read
	}
	return r
}

// Request is the part of an [Operation] that does not depend on its result type.
type Request interface {
	// Needs returns the permission that the caller must hold.
	Needs() Permission
}

// Operation is a Request that produces a result of type R. The operation and its result must
// survive a JSON round trip.
type Operation[R any] interface {
	Request
	Run(ctx context.Context, sys *System) (R, error)
}

// stopTimeout limits the shutdown of the temporary runtime, which is idle by then.
const stopTimeout = 5 * time.Second

// System gives one operation access to Redis and the archive. Set Served, Start or both.
type System struct {
	// Served is the long-running runtime of a server or program. Operations reuse its open streams.
	Served *runtime.Runtime
	// Start starts the temporary runtime for streams that are not served, and must fill in
	// cfg.Redis. If Start is nil, such streams are reported as not found. If Start is set, call
	// [System.Close] after the operation.
	Start func(ctx context.Context, cfg runtime.Config) (*runtime.Runtime, error)
	// MayOpen, if set, restricts which streams the temporary runtime may open. These streams must
	// also exist already, because even a read creates keys in Redis. MayOpen requires Served.
	MayOpen func(name evtlog.StreamName) bool
	// Archive is the archive, including its bucket, for streams that are not served. It may be nil.
	Archive archive.Archive
	// ListArchived lists the streams of the archive. It may be nil.
	ListArchived func(ctx context.Context) ([]archive.Stream, error)
	// StoresMatch is true if Redis, the archive and the bucket are known to belong together, as in
	// a server or a data directory. It is false if the user selected them with separate flags.
	StoresMatch bool
	// Lock, if set, acquires a lock that prevents Served from opening the stream while the
	// temporary runtime has the stream open.
	Lock func(ctx context.Context, name evtlog.StreamName) (unlock func(), err error)
	// Delete deletes a served stream. If Delete is nil, served streams cannot be deleted.
	Delete func(ctx context.Context, s *runtime.Stream) error

	temporary *runtime.Runtime
	warnings  warnings
	// totalsTimedOut is true once the counting of a stream has reached totalsTimeout.
	totalsTimedOut bool
}

// Close stops the temporary runtime if it was started.
func (sys *System) Close(ctx context.Context) error {
	if sys.temporary == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	return sys.temporary.Stop(ctx)
}

// Runtime returns Served if it is set. Otherwise it returns the temporary runtime, which is started
// on first use.
func (sys *System) Runtime(ctx context.Context) (*runtime.Runtime, error) {
	if sys.Served != nil {
		return sys.Served, nil
	}
	return sys.start(ctx)
}

func (sys *System) start(ctx context.Context) (_ *runtime.Runtime, err error) {
	if sys.temporary == nil {
		sys.temporary, err = sys.Start(ctx, runtime.Config{Logger: slog.New(slog.DiscardHandler)})
	}
	return sys.temporary, err
}

// CanAccess reports whether [System.Visit] is allowed to use the stream. It does not check that the
// stream exists.
func (sys *System) CanAccess(name evtlog.StreamName) bool {
	if source, dead := cutDeadSuffix(name); dead {
		return sys.CanAccess(source)
	}
	return sys.canOpen(name) || sys.servedStream(name) != nil
}

// canOpen reports whether the temporary runtime may open the stream.
func (sys *System) canOpen(name evtlog.StreamName) bool {
	return sys.Start != nil && (sys.MayOpen == nil || sys.MayOpen(name))
}

func (sys *System) servedStream(name evtlog.StreamName) *runtime.Stream {
	if sys.Served == nil {
		return nil
	}
	return sys.Served.Stream(name)
}

func cutDeadSuffix(name evtlog.StreamName) (source evtlog.StreamName, dead bool) {
	text, dead := strings.CutSuffix(string(name), ".dead")
	return evtlog.StreamName(text), dead
}

// Visit calls do with the named stream or dead-letter stream. A stream that is not served is opened
// read-only for the duration of the call.
func (sys *System) Visit(ctx context.Context, name evtlog.StreamName, do func(*runtime.Stream) error) error {
	return sys.visit(ctx, runtime.StreamConfig{Name: name, ReadOnly: true, Archive: sys.Archive}, anyServed, do)
}

// VisitWriter is like [System.Visit], but opens the stream for writing unless Served has already
// done so.
func (sys *System) VisitWriter(ctx context.Context, name evtlog.StreamName, do func(*runtime.Stream) error) error {
	isWritable := func(s *runtime.Stream) bool { return !s.Admin().ReadOnly() }
	return sys.visit(ctx, runtime.StreamConfig{Name: name, Archive: sys.Archive}, isWritable, do)
}

func anyServed(*runtime.Stream) bool { return true }

// visit calls do with the served stream if that is suitable, and otherwise opens the stream with cfg.
func (sys *System) visit(ctx context.Context, cfg runtime.StreamConfig, suitable func(*runtime.Stream) bool, do func(*runtime.Stream) error) error {
	if source, dead := cutDeadSuffix(cfg.Name); dead {
		cfg.Name = source
		return sys.visit(ctx, cfg, suitable, func(s *runtime.Stream) error { return do(s.Dead()) })
	}
	unlock, err := sys.lock(ctx, cfg.Name) // first, because Served may be opening the stream
	if err != nil {
		return err
	}
	if s := sys.servedStream(cfg.Name); s != nil && suitable(s) {
		unlock()
		defer sys.Served.Observe(sys.warnings.observerFor(cfg.Name))()
		return do(s)
	}
	defer unlock()
	if err := sys.checkCanOpen(ctx, cfg.Name); err != nil {
		return err
	}
	rt, err := sys.start(ctx)
	if err != nil {
		return err
	}
	defer rt.Observe(sys.warnings.observerFor(cfg.Name))()
	s, err := rt.OpenAsStored(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(do(s), s.Close(context.WithoutCancel(ctx)))
}

func (sys *System) lock(ctx context.Context, name evtlog.StreamName) (unlock func(), err error) {
	if sys.Lock == nil {
		return func() {}, nil
	}
	return sys.Lock(ctx, name)
}

// isServed reports whether Served has opened a stream, or the stream whose dead letters it contains.
func (sys *System) isServed(name evtlog.StreamName) bool {
	if source, dead := cutDeadSuffix(name); dead {
		return sys.isServed(source)
	}
	return sys.servedStream(name) != nil
}

// checkCanOpen returns an error if the temporary runtime may not open the stream.
func (sys *System) checkCanOpen(ctx context.Context, name evtlog.StreamName) error {
	if !sys.canOpen(name) {
		return fmt.Errorf("stream %s %w among the streams that this server serves; use an admin token or --data to access other streams", name, ErrNotFound)
	}
	if sys.MayOpen == nil {
		return nil
	}
	exists, err := sys.Served.Exists(ctx, name)
	if err != nil {
		return err
	}
	if !exists {
		return StreamNotFound(name)
	}
	return nil
}

// withStream is like [System.Visit], but returns the result of do.
func withStream[R any](ctx context.Context, sys *System, name evtlog.StreamName, do func(*runtime.Stream) (R, error)) (result R, err error) {
	err = sys.Visit(ctx, name, func(s *runtime.Stream) (err error) {
		result, err = do(s)
		return err
	})
	return result, err
}

// Warnings returns the warnings that the operation has produced for the operator, one sentence
// each.
func (sys *System) Warnings() []string { return sys.warnings.all() }

type warnings struct {
	mu    sync.Mutex
	texts []string
}

func (w *warnings) add(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.texts = append(w.texts, fmt.Sprintf(format, args...))
}

func (w *warnings) all() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.texts
}

// observerFor returns an observer that adds a warning if a group's position could not be archived,
// or if a group of the stream skips lost records.
func (w *warnings) observerFor(stream evtlog.StreamName) notice.Observer {
	return func(e notice.Notice) {
		if e, ok := e.(notice.PositionsNotStored); ok && e.Stream == stream && e.Group != "" {
			w.add("group %s of %s: %v", e.Group, e.Stream, e.Err)
		}
		if e, ok := e.(notice.Lost); ok && e.Stream == stream && e.Group != "" {
			w.add("group %s of %s skipped lost records up to %s: %s", e.Group, e.Stream, e.To, e.Reason)
		}
	}
}

// Path is the HTTP endpoint for operations: POST Path?name=NAME with the operation as the JSON
// body. The protocol is intended for a command line of the same version, and a server rejects
// unknown fields.
const Path = "/operation.json"

// Name returns the protocol name of an operation, which is the name of its Go type.
func Name(r Request) string { return reflect.TypeOf(r).Name() }

// Reply is one JSON line of a server's response. The last line sets Outcome, and all earlier lines
// set Progress.
type Reply struct {
	Progress string   `json:"progress,omitempty"`
	Outcome  *Outcome `json:"outcome,omitempty"`
}

// Outcome is the final result of an operation. A partial failure sets both Result and Error.
type Outcome struct {
	Result   json.RawMessage `json:"result"`
	Warnings []string        `json:"warnings,omitempty"`
	Error    string          `json:"error,omitempty"`
	// Code is the exit code that corresponds to Error.
	Code int `json:"code,omitempty"`
}

// Key is a record key. It is a byte slice because a JSON string would corrupt a key that is not
// valid UTF-8.
type Key []byte

// Fields holds the fields of a record. Its JSON encoding preserves binary values.
type Fields []evtlog.Field

// MarshalJSON implements json.Marshaler.
func (f Fields) MarshalJSON() ([]byte, error) {
	return recordjson.Append(nil, evtlog.Record{Fields: f}), nil
}

// UnmarshalJSON implements json.Unmarshaler.
func (f *Fields) UnmarshalJSON(text []byte) (err error) {
	*f, err = recordjson.ParseStored(text)
	return err
}
