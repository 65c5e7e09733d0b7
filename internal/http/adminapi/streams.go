package adminapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/runtime"
)

// The commands replay, tail and append use the protocol of package httplog. This file finds the stream of
// such a request, and keeps the stream open until httplog has replied.

// maxAppendBytes limits the body of an append.
const maxAppendBytes = 8 << 20

// streamKey is the context key of a request's stream.
type streamKey struct{}

// streamOfRequest implements [httplog.Options.Open] by returning the stream that serveStream stored
// in the request's context.
func streamOfRequest(r *http.Request, _ evtlog.StreamName) (stream *runtime.Stream, created bool, err error) {
	return r.Context().Value(streamKey{}).(*runtime.Stream), false, nil
}

// serveAppend appends records and waits until they are archived, regardless of the stream's
// durability.
func (a *API) serveAppend(w http.ResponseWriter, r *http.Request) {
	// The body is read before the stream is locked, so that a suspended client cannot delay the program's Open.
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxAppendBytes))
	if err != nil {
		http.Error(w, fmt.Sprintf("nothing was appended: cannot read the request body: %v", err), http.StatusBadRequest)
		return
	}
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(bytes.NewReader(body))
	query := r.URL.Query()
	query.Set("wait", "archive")
	r.URL.RawQuery = query.Encode()
	a.serveStream(w, r)
}

func (a *API) serveStream(w http.ResponseWriter, r *http.Request) {
	name := evtlog.StreamName(strings.TrimPrefix(r.URL.Path, "/"))
	replied := false
	err := a.withStream(r.Context(), name, r.Method == http.MethodPost, func(stream *runtime.Stream) {
		a.socket.streams.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), streamKey{}, stream)))
		replied = true
	})
	switch {
	case err == nil:
	case replied:
		a.cfg.Logger.Warn("cannot close a stream after a command", "stream", name, "err", err)
	default:
		http.Error(w, err.Error(), statusOf(err))
	}
}

// withStream opens a stream if necessary and calls do with it. A stream in the catalog is opened
// with the server's settings.
func (a *API) withStream(ctx context.Context, name evtlog.StreamName, appends bool, do func(*runtime.Stream)) (err error) {
	if a.inCatalog(name) {
		stream, err := a.cfg.Catalog.Open(ctx, name, appends)
		if err != nil {
			return err
		}
		if stream == nil {
			return fmt.Errorf("stream %s: %w; append a record to create the stream, unless it is configured as read_only", name, operation.ErrNotFound)
		}
		do(stream)
		return nil
	}
	sys := a.newSystem(operation.Remove)
	defer func() { err = errors.Join(err, sys.Close(ctx)) }()
	if appends {
		a.lockStreams(sys, nil) // an append is short, and its outcome would be uncertain after an interruption
		return sys.VisitWriter(ctx, name, func(stream *runtime.Stream) error {
			do(stream)
			return nil
		})
	}
	return sys.Visit(ctx, name, func(stream *runtime.Stream) error {
		if a.cfg.Runtime.Stream(backup.Root(name)) == nil { // an open stream can be followed before its first record
			if err := operation.CheckExists(ctx, stream); err != nil {
				return err
			}
		}
		do(stream)
		return nil
	})
}

// statusOf returns the status for a stream that could not be opened.
func statusOf(err error) int {
	switch {
	case errors.Is(err, operation.ErrNotFound):
		return http.StatusNotFound
	case errors.Is(err, httplog.ErrTooManyStreams):
		return http.StatusForbidden
	case errors.As(err, new(*evtlog.ConfigError)):
		return http.StatusBadRequest
	}
	return http.StatusServiceUnavailable
}
