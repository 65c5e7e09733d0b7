package httplog

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/http/httpio"
)

// statusError is an error with an HTTP status. Its text is sent to the client.
type statusError struct {
	status int
	err    error
}

func (e *statusError) Error() string { return e.err.Error() }
func (e *statusError) Unwrap() error { return e.err }

var errMethod = &statusError{http.StatusMethodNotAllowed, errors.New("method not allowed: streams support GET, HEAD, POST and PUT; to delete a stream, use the evtlog command")}

func badRequest(format string, args ...any) error {
	return &statusError{http.StatusBadRequest, fmt.Errorf(format, args...)}
}

func authorizationError(err error) error {
	if errors.Is(err, ErrUnauthenticated) {
		return &statusError{http.StatusUnauthorized, err}
	}
	return &statusError{http.StatusForbidden, err}
}

// writeError sends err as a plain-text response with the matching status and headers.
func (h *Handler) writeError(w http.ResponseWriter, r *http.Request, err error) {
	status, next := statusOf(err)
	head := w.Header()
	head.Del("ETag")
	// Log the rejection of Producer-Id too, because the JavaScript client's producer discards errors by default.
	if status >= http.StatusInternalServerError || r.Header.Get("Producer-Id") != "" {
		h.logFailure(r, err)
	}
	if status == http.StatusServiceUnavailable && fromEventSource(r) {
		// An EventSource never reconnects after a status other than 200.
		httpio.StartEvents(w).Send([]byte(": " + publicText(err) + "\n"))
		return
	}
	switch status {
	case http.StatusUnauthorized:
		head.Set("WWW-Authenticate", "Bearer")
	case http.StatusMethodNotAllowed:
		head.Set("Allow", allowedMethods)
	case http.StatusUnsupportedMediaType:
		head.Set("Accept-Post", jsonType+", "+ndjsonType)
		head.Set("Accept-Encoding", "gzip")
	case http.StatusServiceUnavailable:
		head.Set("Retry-After", "1")
	case http.StatusGone, http.StatusPreconditionFailed:
		head.Set("Stream-Next-Offset", formatOffset(next))
	}
	http.Error(w, publicText(err), status)
}

// logFailure logs a failed request. It writes at most one line per second, because retrying clients
// would flood the log during an outage.
func (h *Handler) logFailure(r *http.Request, err error) {
	now := time.Now().Unix()
	previous := h.lastLogSecond.Swap(now)
	if previous != now {
		h.opts.Logger.WarnContext(r.Context(), "HTTP request failed", "method", r.Method, "path", r.URL.Path, "err", err)
	}
}

// publicText returns a description of err that is safe to send to a client. It hides the errors of
// Redis and the archive, which contain addresses, user names and file paths.
func publicText(err error) string {
	var rejected *statusError
	var uncertain *evtlog.UncertainError
	var overtaken *evtlog.NonMonotonicError
	switch status, _ := statusOf(err); {
	case errors.As(err, &overtaken): // omit the newest ID, because the client may lack read access
		return (&evtlog.NonMonotonicError{Stream: overtaken.Stream, ID: overtaken.ID}).Error()
	case errors.As(err, &rejected), status < statusClientClosedRequest:
		return err.Error()
	case errors.As(err, &uncertain):
		return fmt.Sprintf("the outcome of appending record %s is uncertain (%s); unless the request has an Idempotency-Key, look for this ID in the stream before you retry", uncertain.ID, publicReason(err))
	}
	return "the stream is unavailable (" + publicReason(err) + "); retry later"
}

// publicReason returns the cause of a server-side failure as shown to clients. Only a full disk is
// disclosed.
func publicReason(err error) string {
	if errors.Is(err, evtlog.ErrNoSpace) {
		return "no space left on the server's disk"
	}
	return "see the server log for the cause"
}

// statusClientClosedRequest is nginx's status for a request that the client has cancelled.
const statusClientClosedRequest = 499

// statusOf maps an error to an HTTP status. For 410 and 412, next is the offset from which the
// client can continue.
func statusOf(err error) (status int, next evtid.ID) {
	var rejected *statusError
	var conflict *evtlog.ConflictError
	var gap *evtlog.GapError
	var overtaken *evtlog.NonMonotonicError
	var beyond *evtlog.BeyondEndError
	var uncertain *evtlog.UncertainError
	switch {
	case errors.As(err, &rejected):
		return rejected.status, next
	case errors.As(err, &conflict):
		return http.StatusPreconditionFailed, conflict.Last
	case errors.As(err, &gap):
		return http.StatusGone, gap.To
	case errors.As(err, &beyond):
		return http.StatusGone, beyond.End()
	case errors.As(err, &uncertain):
		return http.StatusGatewayTimeout, next // the message contains the ID to look for
	case errors.Is(err, evtlog.ErrNotArchived):
		return http.StatusConflict, next // the text asks for a new idempotency key
	case errors.As(err, &overtaken):
		return http.StatusConflict, next // not 503, which clients retry silently
	case errors.Is(err, evtlog.ErrEntityStream):
		return http.StatusConflict, next
	case errors.Is(err, evtlog.ErrIdempotencyMismatch):
		return http.StatusUnprocessableEntity, next
	case errors.Is(err, evtlog.ErrTooLarge):
		return http.StatusRequestEntityTooLarge, next
	case errors.Is(err, evtlog.ErrBadField):
		return http.StatusBadRequest, next
	case errors.Is(err, evtlog.ErrReadOnlyStream):
		return http.StatusMethodNotAllowed, next
	case errors.Is(err, context.Canceled):
		return statusClientClosedRequest, next
	}
	return http.StatusServiceUnavailable, next
}
