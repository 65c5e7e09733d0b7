// Package httpio has what the HTTP handlers of this module need on an open network: deadlines,
// a limit on running reads, server-sent events, and a check of the host name.
package httpio

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"
)

const (
	// Timeout is how long a client may take to send or accept one chunk of a body.
	Timeout = 10 * time.Second
	// chunk is in bytes. A deadline for the whole body would lock out slow mobile networks.
	chunk = 64 << 10
)

// Deadlines disconnects a client that takes longer than timeout for 64 KiB of a request or a
// response. The time that next spends between two writes is not limited. The deadlines replace
// those of the http.Server, unless middleware hides the connection (no Unwrap method).
func Deadlines(next http.Handler, timeout time.Duration) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		out := &timedWriter{ResponseWriter: w, conn: http.NewResponseController(w), timeout: timeout}
		out.clearDeadline()
		defer out.setDeadline() // for the bytes that the server still buffers
		if r.ContentLength != 0 {
			body := &timedBody{ReadCloser: r.Body, conn: out.conn, timeout: timeout}
			body.setDeadline() // the server reads a body even if next does not
			r = r.WithContext(r.Context())
			r.Body = body
		}
		next.ServeHTTP(out, r)
	})
}

// timedWriter has a deadline only during a write: in HTTP/2 a deadline that expires resets the
// response, even if nothing is being written.
type timedWriter struct {
	http.ResponseWriter
	conn    *http.ResponseController
	timeout time.Duration
}

func (w *timedWriter) setDeadline()   { _ = w.conn.SetWriteDeadline(time.Now().Add(w.timeout)) }
func (w *timedWriter) clearDeadline() { _ = w.conn.SetWriteDeadline(time.Time{}) }

// Write implements io.Writer.
func (w *timedWriter) Write(p []byte) (written int, err error) {
	defer w.clearDeadline()
	for {
		w.setDeadline()
		n, err := w.ResponseWriter.Write(p[written:min(len(p), written+chunk)])
		written += n
		if err != nil || written >= len(p) {
			return written, err
		}
	}
}

// FlushError is called by http.ResponseController.Flush.
func (w *timedWriter) FlushError() error {
	w.setDeadline()
	defer w.clearDeadline()
	return w.conn.Flush()
}

// Unwrap is called by http.ResponseController.
func (w *timedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// timedBody renews its deadline after each chunk. The server clears it at the end of the body.
type timedBody struct {
	io.ReadCloser
	conn    *http.ResponseController
	timeout time.Duration
	// read counts the bytes since the deadline was set.
	read int
}

func (b *timedBody) setDeadline() {
	b.read = 0
	_ = b.conn.SetReadDeadline(time.Now().Add(b.timeout))
}

// Read implements io.Reader.
func (b *timedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.read += n
	if err == nil && b.read >= chunk {
		b.setDeadline()
	}
	return n, err
}

// Events is a response of server-sent events.
//
// Its retry and comment lines are not followed by an empty line. That would end an event
// without an id, and some clients would forget their position.
type Events struct {
	w http.ResponseWriter
	// Buffered is set by Send if middleware cannot flush. The client then gets the events only
	// at the end of the response, so end it as soon as it has something new.
	Buffered bool
}

// StartEvents begins the response. Unless it ends with ReconnectIn, an EventSource pauses for
// two to four seconds before it reconnects, so that the clients of a failed server spread out.
func StartEvents(w http.ResponseWriter) *Events {
	head := w.Header()
	head.Set("Content-Type", "text/event-stream")
	head.Set("Cache-Control", "no-cache, no-store, no-transform") // compression would collect events
	head.Set("X-Accel-Buffering", "no")                           // and so would nginx
	e := &Events{w: w}
	e.ReconnectIn(2*time.Second + rand.N(2*time.Second))
	return e
}

// ReconnectIn sets the pause between the end of the response and the client's next request.
func (e *Events) ReconnectIn(pause time.Duration) {
	fmt.Fprintf(e.w, "retry:%d\n", pause.Milliseconds())
}

// Send writes and flushes lines. It returns false if the client has gone.
func (e *Events) Send(lines []byte) bool {
	if _, err := e.w.Write(lines); err != nil {
		return false
	}
	err := http.NewResponseController(e.w).Flush()
	e.Buffered = errors.Is(err, http.ErrNotSupported)
	return err == nil || e.Buffered
}

const (
	// maxReads is how many requests read the log at once. Each holds a few pages in memory.
	maxReads = 8
	// stalledRead is the time after which a read no longer counts. It is waiting for a server,
	// such as an unreachable archive, and must not hold up reads that do not need that server.
	stalledRead = time.Second
)

// Reads limits the requests that read the log at once.
type Reads struct{ running chan struct{} }

// NewReads returns the limit for one handler.
func NewReads() Reads { return Reads{make(chan struct{}, maxReads)} }

// Enter waits until a read may begin, or until ctx ends. leave may be called more than once.
func (r Reads) Enter(ctx context.Context) (leave func(), err error) {
	select {
	case r.running <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	release := sync.OnceFunc(func() { <-r.running })
	stalled := time.AfterFunc(stalledRead, release)
	return func() {
		stalled.Stop()
		release()
	}, nil
}

// Loopback reports whether a host, with or without a port, can only mean this machine.
func Loopback(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

// LoopbackOnly rejects requests for any other host, with hint as the next step. A server without
// a login needs it even on a loopback address: any web page can point its own name at 127.0.0.1
// (DNS rebinding).
func LoopbackOnly(next http.Handler, hint string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !Loopback(r.Host) {
			http.Error(w, fmt.Sprintf("the host %q is not localhost or a loopback address; %s", r.Host, hint), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
