// Package operation has what an operator does to streams, groups and dead letters. Each operation is a
// struct with its arguments, and a method Run. The console and package adminapi run it on their runtime.
// The command line runs it on a runtime of its own, or sends it to a server as JSON.
//
// To add an operation, write its type here, and add it to the table in internal/http/adminapi/operations.go.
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

// ErrNotFound is wrapped by errors about a stream, group, member or letter that does not exist.
var ErrNotFound = errors.New("not found")

// Right is the permission that an operation needs. A higher right includes the lower ones.
type Right int

const (
	// Read changes nothing. It is the right of each dry run.
	Read Right = iota
	// Change alters groups and dead letters.
	Change
	// Remove removes records.
	Remove
)

func (r Right) unless(dryRun bool) Right {
	if dryRun {
		return Read
	}
	return r
}

// Request is an operation, whatever its result is.
type Request interface {
	// Needs returns the right that the caller must have.
	Needs() Right
}

// Operation is a Request with the result R. Both must be unchanged by a trip through JSON.
type Operation[R any] interface {
	Request
	Run(ctx context.Context, sys *System) (R, error)
}

// stopTimeout limits the stop of a runtime that has nothing left to send.
const stopTimeout = 5 * time.Second

// System is the Redis and the archive that one operation works on. Set Served, Start or both.
type System struct {
	// Served is the runtime of a server or a console. An operation uses its open streams as they are.
	Served *runtime.Runtime
	// Start starts a runtime in which an operation opens the other streams. It sets the Redis of cfg. If
	// Start is nil, those streams are not found. Otherwise call [System.Close].
	Start func(ctx context.Context, cfg runtime.Config) (*runtime.Runtime, error)
	// MayOpen limits the streams that are opened in the runtime of Start, unless it is nil. They must then
	// also exist for Served, because even a read leaves keys in Redis.
	MayOpen func(name evtlog.StreamName) bool
	// Archive is the archive of the other streams, with its bucket. It may be nil.
	Archive archive.Archive
	// Archived lists the streams of the archive. It may be nil.
	Archived func(ctx context.Context) ([]archive.Stream, error)
	// Matched is true if Redis, archive and bucket are known to belong together, as those of a server or a
	// data directory do. It is false if flags name them.
	Matched bool
	// Lock, unless it is nil, is held while a stream is open in the runtime of Start. It keeps Served from opening that stream.
	Lock func(ctx context.Context, name evtlog.StreamName) (unlock func(), err error)
	// Delete deletes a served stream. If Delete is nil, served streams cannot be deleted.
	Delete func(ctx context.Context, s *runtime.Stream) error

	started  *runtime.Runtime
	warnings warnings
}

// Close stops the runtime that Start has started, if any.
func (sys *System) Close(ctx context.Context) error {
	if sys.started == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	return sys.started.Stop(ctx)
}

// Runtime returns Served, or else the runtime of Start.
func (sys *System) Runtime(ctx context.Context) (*runtime.Runtime, error) {
	if sys.Served != nil {
		return sys.Served, nil
	}
	return sys.start(ctx)
}

func (sys *System) start(ctx context.Context) (_ *runtime.Runtime, err error) {
	if sys.started == nil {
		sys.started, err = sys.Start(ctx, runtime.Config{Logger: slog.New(slog.DiscardHandler)})
	}
	return sys.started, err
}

// Reaches reports whether [System.Visit] can open a stream, if it exists.
func (sys *System) Reaches(name evtlog.StreamName) bool {
	if source, dead := cutDead(name); dead {
		return sys.Reaches(source)
	}
	return sys.opens(name) || sys.served(name) != nil
}

// opens reports whether a stream can be opened in the runtime of Start.
func (sys *System) opens(name evtlog.StreamName) bool {
	return sys.Start != nil && (sys.MayOpen == nil || sys.MayOpen(name))
}

func (sys *System) served(name evtlog.StreamName) *runtime.Stream {
	if sys.Served == nil {
		return nil
	}
	return sys.Served.Stream(name)
}

func cutDead(name evtlog.StreamName) (source evtlog.StreamName, dead bool) {
	text, dead := strings.CutSuffix(string(name), ".dead")
	return evtlog.StreamName(text), dead
}

// Visit calls do with a stream, which may be a dead stream. If the stream is not served, it is
// open read-only during the call.
func (sys *System) Visit(ctx context.Context, name evtlog.StreamName, do func(*runtime.Stream) error) error {
	return sys.visit(ctx, runtime.StreamConfig{Name: name, ReadOnly: true, Archive: sys.Archive}, anyServed, do)
}

// VisitWriter is [System.Visit] for an append. It opens the stream for writing, unless Served has done so.
func (sys *System) VisitWriter(ctx context.Context, name evtlog.StreamName, do func(*runtime.Stream) error) error {
	isWritable := func(s *runtime.Stream) bool { return !s.Admin().ReadOnly() }
	return sys.visit(ctx, runtime.StreamConfig{Name: name, Archive: sys.Archive}, isWritable, do)
}

func anyServed(*runtime.Stream) bool { return true }

// visit calls do with the served stream if that is suitable, and otherwise opens the stream with cfg.
func (sys *System) visit(ctx context.Context, cfg runtime.StreamConfig, suitable func(*runtime.Stream) bool, do func(*runtime.Stream) error) error {
	if source, dead := cutDead(cfg.Name); dead {
		cfg.Name = source
		return sys.visit(ctx, cfg, suitable, func(s *runtime.Stream) error { return do(s.Dead()) })
	}
	unlock, err := sys.lock(ctx, cfg.Name) // first, because Served may be opening the stream
	if err != nil {
		return err
	}
	if s := sys.served(cfg.Name); s != nil && suitable(s) {
		unlock()
		defer sys.Served.Observe(sys.warnings.about(cfg.Name))()
		return do(s)
	}
	defer unlock()
	if err := sys.checkOpens(ctx, cfg.Name); err != nil {
		return err
	}
	rt, err := sys.start(ctx)
	if err != nil {
		return err
	}
	defer rt.Observe(sys.warnings.about(cfg.Name))()
	s, err := rt.Open(ctx, cfg)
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
	if source, dead := cutDead(name); dead {
		return sys.isServed(source)
	}
	return sys.served(name) != nil
}

// checkOpens returns an error if a stream may not be opened in the runtime of Start.
func (sys *System) checkOpens(ctx context.Context, name evtlog.StreamName) error {
	if !sys.opens(name) {
		return fmt.Errorf("stream %s: %w among the streams that are served; the others need an admin token, or --data", name, ErrNotFound)
	}
	if sys.MayOpen == nil {
		return nil
	}
	exists, err := sys.Served.Exists(ctx, name)
	if err != nil || exists {
		return err
	}
	return Absent(name)
}

// withStream is [System.Visit] for a function with a result.
func withStream[R any](ctx context.Context, sys *System, name evtlog.StreamName, do func(*runtime.Stream) (R, error)) (result R, err error) {
	err = sys.Visit(ctx, name, func(s *runtime.Stream) (err error) {
		result, err = do(s)
		return err
	})
	return result, err
}

// Warnings returns the warnings for the operator, one sentence each.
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

// about returns an observer that warns if the archive may lack the change of a group, or if a trim has
// made a group skip records.
func (w *warnings) about(stream evtlog.StreamName) notice.Observer {
	return func(e notice.Notice) {
		if e, ok := e.(notice.PositionsNotStored); ok && e.Stream == stream && e.Group != "" {
			w.add("group %s of %s: %v", e.Group, e.Stream, e.Err)
		}
		if e, ok := e.(notice.Lost); ok && e.Stream == stream && e.Group != "" {
			w.add("group %s of %s skips records up to %s: %s", e.Group, e.Stream, e.To, e.Reason)
		}
	}
}

// Path is where a server takes operations: POST Path?name=NAME, with the operation as JSON. The protocol is
// for the command line of the same version. A server rejects a field that it does not know.
const Path = "/operation.json"

// Name returns the name of an operation in the protocol, which is that of its type.
func Name(r Request) string { return reflect.TypeOf(r).Name() }

// Reply is one line of a server's reply. Each line has a Progress, but the last one, which has an Outcome.
type Reply struct {
	Progress string   `json:"progress,omitempty"`
	Outcome  *Outcome `json:"outcome,omitempty"`
}

// Outcome is the end of an operation. It may have both a Result and an Error.
type Outcome struct {
	Result   json.RawMessage `json:"result"`
	Warnings []string        `json:"warnings,omitempty"`
	Error    string          `json:"error,omitempty"`
	// Code is the exit code of a command that ends with Error.
	Code int `json:"code,omitempty"`
}

// Key is the key of a record. It is bytes, because a JSON string would change a key that is not UTF-8.
type Key []byte

// Fields are the fields of a record, in a JSON form that keeps all bytes.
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
