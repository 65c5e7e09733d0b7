// Package httpio provides the building blocks that evtlog's HTTP handlers share for serving
// untrusted clients: deadlines against slow clients, a limit on concurrent reads, server-sent
// events, and protection against DNS rebinding.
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
	// chunkBytes is the amount of data to which one deadline applies. A single deadline for the
	// whole body would lock out clients on slow networks.
	chunkBytes = 64 << 10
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

// timedWriter sets a deadline for each write and clears it afterwards, because in HTTP/2 an expired
// deadline resets the response even if nothing is being written.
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
		n, err := w.ResponseWriter.Write(p[written:min(len(p), written+chunkBytes)])
		written += n
		if err != nil {
			return written, err
		}
		if written >= len(p) {
			return written, nil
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
	conn               *http.ResponseController
	timeout            time.Duration
	bytesSinceDeadline int
}

func (b *timedBody) setDeadline() {
	b.bytesSinceDeadline = 0
	_ = b.conn.SetReadDeadline(time.Now().Add(b.timeout))
}

// Read implements io.Reader.
func (b *timedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.bytesSinceDeadline += n
	if err == nil && b.bytesSinceDeadline >= chunkBytes {
		b.setDeadline()
	}
	return n, err
}

// Events writes a response of server-sent events.
//
// Do not follow a retry or comment line with an empty line. The empty line would end an event
// without an ID, which makes some clients forget their position.
type Events struct {
	w http.ResponseWriter
	// Buffered is set by Send if middleware prevents flushing. The client then receives nothing
	// until the response ends, so the caller should end the response as soon as it has sent new
	// data.
	Buffered bool
}

// StartEvents begins an event stream. It sets a random reconnection delay of two to four seconds,
// so that the clients of a failed server do not all return together. [Events.ReconnectIn] overrides
// the delay.
func StartEvents(w http.ResponseWriter) *Events {
	head := w.Header()
	head.Set("Content-Type", "text/event-stream")
	head.Set("Cache-Control", "no-cache, no-store, no-transform") // compressing proxies buffer events
	head.Set("X-Accel-Buffering", "no")                           // and so would nginx
	e := &Events{w: w}
	e.ReconnectIn(2*time.Second + rand.N(2*time.Second))
	return e
}

// ReconnectIn tells the client how long to wait before reconnecting after the response ends.
func (e *Events) ReconnectIn(delay time.Duration) {
	fmt.Fprintf(e.w, "retry:%d\n", delay.Milliseconds())
}

// Send writes and flushes lines. It returns false if the client has disconnected.
func (e *Events) Send(lines []byte) bool {
	if _, err := e.w.Write(lines); err != nil {
		return false
	}
	err := http.NewResponseController(e.w).Flush()
	e.Buffered = errors.Is(err, http.ErrNotSupported)
	return err == nil || e.Buffered
}

const (
	// maxReads is the number of concurrent reads. Each read holds a few pages in memory.
	maxReads = 8
	// stalledReadTimeout is the time after which a read gives up its slot. Such a read is probably
	// waiting for an unavailable archive, and must not block reads that only need Redis.
	stalledReadTimeout = time.Second
)

// ReadLimiter limits how many requests read the log concurrently, in order to bound memory use.
type ReadLimiter struct{ running chan struct{} }

// NewReadLimiter returns a limiter with maxReads slots.
func NewReadLimiter() ReadLimiter { return ReadLimiter{make(chan struct{}, maxReads)} }

// Acquire waits for a free slot or for ctx to end. Call leave when the read has finished. Calling
// leave more than once is harmless.
func (r ReadLimiter) Acquire(ctx context.Context) (leave func(), err error) {
	select {
	case r.running <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	release := sync.OnceFunc(func() { <-r.running })
	stalled := time.AfterFunc(stalledReadTimeout, release)
	return func() {
		stalled.Stop()
		release()
	}, nil
}

// IsLoopback reports whether a host, with or without a port, can only mean this machine.
func IsLoopback(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

// LoopbackOnly rejects requests whose Host header is not localhost or a loopback address, and adds
// hint to the error message. An unauthenticated server needs this check even if it listens on
// loopback, because any website can point its own name at 127.0.0.1 (DNS rebinding).
func LoopbackOnly(next http.Handler, hint string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !IsLoopback(r.Host) {
			http.Error(w, fmt.Sprintf("host %q is not localhost or a loopback address; %s", r.Host, hint), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
