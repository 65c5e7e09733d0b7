// Package httpio has what the HTTP handlers of this module need on an open network: deadlines,
// a limit on running reads, server-sent events, and a check of the host name.
package httpio

import (
	"io"
	"net/http"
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
		if written += n; err != nil || written >= len(p) {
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
	if b.read += n; err == nil && b.read >= chunk {
		b.setDeadline()
	}
	return n, err
}
