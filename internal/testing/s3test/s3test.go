// Package s3test runs a fake S3 server (gofakes3) inside a test. The server counts requests and can
// inject faults.
package s3test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

// A Fault is called before each request is served. It returns true if it has written the response
// itself.
type Fault func(http.ResponseWriter, *http.Request) bool

// Unavailable is a Fault that aborts every connection.
func Unavailable(http.ResponseWriter, *http.Request) bool { panic(http.ErrAbortHandler) }

// Denied replies as S3 does to wrong credentials.
func Denied(w http.ResponseWriter, _ *http.Request) bool {
	w.WriteHeader(http.StatusForbidden)
	_, _ = fmt.Fprint(w, "<Error><Code>InvalidAccessKeyId</Code><Message>The access key is unknown.</Message></Error>")
	return true
}

// Server has one empty bucket.
type Server struct {
	// URL is for history.Config.Bucket.
	URL string
	// Requests counts all requests.
	Requests atomic.Int64

	fault atomic.Pointer[Fault]
	http  *httptest.Server
}

// Start starts a server. It puts credentials into the environment, so that no client asks the
// network for them.
func Start() *Server {
	_ = os.Setenv("AWS_ACCESS_KEY_ID", "test")
	_ = os.Setenv("AWS_SECRET_ACCESS_KEY", "test")
	backend := s3mem.New()
	_ = backend.CreateBucket("events")
	s, s3 := &Server{}, gofakes3.New(backend).Server()
	s.Fail(nil)
	s.http = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.Requests.Add(1)
		if fault := *s.fault.Load(); fault == nil || !fault(w, r) {
			s3.ServeHTTP(w, r)
		}
	}))
	s.URL = "s3://events/prod?region=us-east-1&endpoint=" + s.http.URL
	return s
}

// Fail sets the fault. nil ends it.
func (s *Server) Fail(f Fault) { s.fault.Store(&f) }

// Close stops the server.
func (s *Server) Close() { s.http.Close() }
