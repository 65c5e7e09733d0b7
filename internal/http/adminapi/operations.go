package adminapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"sync"

	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/admin/exitcode"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// maxOperationBytes limits a request body. It is generous because an erasure may list many keys.
const maxOperationBytes = 4 << 20

// Sender identifies the client of a request and its permissions.
type Sender struct {
	// Name identifies the sender in the log.
	Name string
	// Permission is what the sender may do. Denial is the error message for an operation that needs
	// more.
	Permission operation.Permission
	Denial     string
}

func (a *API) newDecoders() decoders {
	table := decoders{}
	register(table, operation.ListStreams.Run)
	register(table, operation.DescribeStream.Run)
	register(table, operation.Configure.Run)
	register(table, operation.Trim.Run)
	register(table, operation.DeleteStream.Run)
	register(table, operation.Erase.Run)
	register(table, operation.ListGroups.Run)
	register(table, operation.DescribeGroup.Run)
	register(table, operation.SetPaused.Run)
	register(table, operation.Seek.Run)
	register(table, operation.RemoveMember.Run)
	register(table, operation.DeleteGroup.Run)
	register(table, operation.ListDeadLetters.Run)
	register(table, operation.RetryDeadLetters.Run)
	register(table, operation.DropDeadLetters.Run)
	register(table, operation.ListPending.Run)
	register(table, operation.RetryNow.Run)
	register(table, operation.DeadLetterNow.Run)
	register(table, operation.ReadPage.Run)
	register(table, a.checkup)
	return table
}

// call is a decoded operation.
type call struct {
	operation.Request
	run func(context.Context, *operation.System) (any, error)
}

// decoders maps the name of each operation to its decoder.
type decoders map[string]func(body io.Reader) (call, error)

func register[O operation.Request, R any](table decoders, run func(O, context.Context, *operation.System) (R, error)) {
	table[operation.Name(*new(O))] = func(body io.Reader) (call, error) {
		var op O
		in := json.NewDecoder(body)
		in.DisallowUnknownFields() // ignoring a filter or a dry-run flag would be dangerous
		err := in.Decode(&op)
		return call{op, func(ctx context.Context, sys *operation.System) (any, error) { return run(op, ctx, sys) }}, err
	}
}

func (table decoders) decode(w http.ResponseWriter, r *http.Request) (call, error) {
	// Requiring JSON blocks cross-site forms, even from browsers that send no Origin header.
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind != "application/json" {
		return call{}, errors.New("the Content-Type must be application/json")
	}
	name := r.URL.Query().Get("name")
	if table[name] == nil {
		return call{}, fmt.Errorf("unknown operation %.40q", name)
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxOperationBytes))
	if err != nil {
		return call{}, err
	}
	return table[name](bytes.NewReader(body))
}

// ServeOperation runs the operation in a POST to [operation.Path]. The response is NDJSON: any
// number of progress lines followed by the outcome, each an [operation.Reply].
func (a *API) ServeOperation(w http.ResponseWriter, r *http.Request, from Sender) {
	c, err := a.operations.decode(w, r)
	if err != nil {
		http.Error(w, fmt.Sprintf("invalid admin request: %v; use the same evtlog version as the server", err), http.StatusBadRequest)
		return
	}
	if from.Permission < c.Needs() {
		http.Error(w, from.Denial, http.StatusForbidden)
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("Cache-Control", "no-store")
	out := &replyWriter{w: w}
	ctx := tier.WithProgress(r.Context(), func(step string) { out.send(operation.Reply{Progress: step}) })
	outcome := a.run(ctx, c, from.Permission)
	if c.Needs() > operation.Read {
		a.cfg.Logger.Info("admin operation finished", "name", operation.Name(c.Request), "from", from.Name, "failed", outcome.Error != "")
	}
	out.send(operation.Reply{Outcome: outcome})
}

// run executes an operation. It cancels the operation if the process stops. A change other than a
// deletion is also cancelled if the process itself opens the stream.
func (a *API) run(ctx context.Context, c call, permission operation.Permission) *operation.Outcome {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.stopping, cancel)()
	sys := a.newSystem(permission)
	_, isCheckup := c.Request.(doctor.Checkup)
	_, isDeletion := c.Request.(operation.DeleteStream)
	switch {
	case c.Needs() == operation.Read || isCheckup:
	case isDeletion: // after an interruption, the process would open a half-deleted stream
		a.lockStreams(sys, nil)
	default:
		a.lockStreams(sys, cancel)
	}
	result, err := c.run(ctx, sys)
	err = errors.Join(err, sys.Close(ctx))
	if err != nil && ctx.Err() != nil {
		err = a.interruptedError(err)
	}
	return outcomeOf(result, sys.Warnings(), err)
}

// interruptedError wraps the error of a cancelled operation with the reason for the cancellation.
func (a *API) interruptedError(err error) error {
	reason := "opened the stream"
	if a.stopping.Err() != nil {
		reason = "is stopping"
	}
	return &exitcode.Error{Code: exitcode.Unavailable, Err: fmt.Errorf("the command was interrupted because the server or program %s: %w; run the command again", reason, err)}
}

func (a *API) checkup(op doctor.Checkup, ctx context.Context, sys *operation.System) ([]doctor.Diagnosis, error) { //nolint:revive // the order of a method expression
	subject := doctor.Subject{System: sys, Redis: a.cfg.Redis, Local: a.cfg.Local, File: a.cfg.File, Nodes: a.cfg.Nodes, BucketName: a.cfg.Bucket, S3: a.cfg.S3}
	subject.Bucket, _ = a.cfg.Archive.(*history.Archive)
	return op.Run(ctx, subject)
}

func outcomeOf(result any, warnings []string, err error) *operation.Outcome {
	var text bytes.Buffer
	if encodeErr := encodeJSON(&text, result); encodeErr != nil {
		text.WriteString("null")
		err = errors.Join(err, encodeErr)
	}
	outcome := &operation.Outcome{Result: text.Bytes(), Warnings: warnings, Code: exitcode.Of(err)}
	if err != nil {
		outcome.Error = err.Error()
	}
	return outcome
}

// encodeJSON escapes no HTML, because that would change the events in a result.
func encodeJSON(w io.Writer, v any) error {
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false)
	return out.Encode(v)
}

// replyWriter sends the lines of a reply. Several goroutines may report progress.
type replyWriter struct {
	mu sync.Mutex
	w  http.ResponseWriter
}

// send ignores errors: a lost connection ends the context of the operation.
func (r *replyWriter) send(line operation.Reply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_ = encodeJSON(r.w, line)
	_ = http.NewResponseController(r.w).Flush()
}
