package httpio

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestStalledClientsAreDisconnected(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		failed := make(chan struct{})
		srv := httptest.NewUnstartedServer(Deadlines(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, err := io.Copy(io.Discard, r.Body)
			for page := make([]byte, 1<<20); err == nil; {
				_, err = w.Write(page)
			}
			failed <- struct{}{}
		}), 100*time.Millisecond))
		srv.EnableHTTP2 = http2
		srv.StartTLS()
		t.Cleanup(srv.Close)
		endless, stop := io.Pipe()
		t.Cleanup(func() { _ = stop.Close() })
		for what, body := range map[string]io.Reader{"sends no body": endless, "reads no response": nil} {
			go func() {
				if resp, err := srv.Client().Post(srv.URL, "", body); err == nil {
					<-t.Context().Done()
					_ = resp.Body.Close()
				}
			}()
			wait.Receive(t, fmt.Sprintf("the end of a client that %s (HTTP/2 %t)", what, http2), failed)
		}
	}
}

// slowLink carries 10 kB a second in both directions.
type slowLink struct {
	http.ResponseWriter
	read, write time.Time
}

func (l *slowLink) SetReadDeadline(t time.Time) error  { l.read = t; return nil }
func (l *slowLink) SetWriteDeadline(t time.Time) error { l.write = t; return nil }
func (l *slowLink) Read(p []byte) (int, error)         { return carry(min(len(p), 1500), l.read) }
func (l *slowLink) Write(p []byte) (int, error)        { return carry(len(p), l.write) }

func carry(n int, deadline time.Time) (int, error) {
	if now := <-time.After(time.Duration(n) * time.Second / 10_000); now.After(deadline) {
		return 0, context.DeadlineExceeded
	}
	return n, nil
}

func TestSlowLinksCarryLargeBodies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := &slowLink{}
		Deadlines(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, err := io.ReadAll(r.Body)
			if err != nil {
				t.Fatal(err)
			}
			if n, err := w.Write(body); n != 1<<20 || err != nil {
				t.Errorf("wrote %d bytes: %v", n, err)
			}
		}), Timeout).ServeHTTP(link, httptest.NewRequest("POST", "/", io.LimitReader(link, 1<<20)))
	})
}

func TestReadLimiterFreesSlotsOfStalledReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reads := NewReadLimiter()
		enter := func(within time.Duration) bool {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			leave, err := reads.Acquire(ctx)
			if err == nil {
				t.Cleanup(leave)
			}
			return err == nil
		}
		for i := range maxReads + 1 {
			if got := enter(stalledReadTimeout / 2); got != (i < maxReads) {
				t.Errorf("read %d began: %t", i, got)
			}
		}
		if !enter(stalledReadTimeout) {
			t.Error("stalled reads hold up a new one")
		}
	})
}
