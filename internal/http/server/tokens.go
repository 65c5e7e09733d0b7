package server

import (
	"bufio"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/httplog"
)

// tokenCookie is the cookie in which browsers send a token, because an EventSource cannot set
// headers.
const tokenCookie = "evtlog_token"

// admin allows reading, appending, backups, and changes through the console or the CLI.
const admin httplog.Access = "admin"

// writeOnly allows appending and creating streams, and no reading.
const writeOnly httplog.Access = "write-only"

const minTokenLength = 16

// Tokens maps each token to its permissions. The keys are SHA-256 hashes, so that the timing of a
// lookup reveals nothing about a token.
type Tokens map[[sha256.Size]byte]grant

type grant struct {
	access httplog.Access
	// streams lists the names and patterns to which the token is restricted. Empty means all
	// streams.
	streams []evtlog.StreamName
	// idempotencyScope identifies a write-only token. It is empty for tokens that may read.
	idempotencyScope string
}

// readsAll reports whether the token may read every stream.
func (g grant) readsAll() bool { return len(g.streams) == 0 && g.access != writeOnly }

// ReadTokens reads a token file. Each line contains a token, its access level and, optionally, the
// streams to which it is restricted:
//
//	5nQ0b1Yk3m…  append      shop/orders shop/carts
//	t7LxVe20Hd…  write-only  hooks/*
//	Zr81pWc0aJ…  read
//
// "append" includes reading, "write-only" does not, and "admin" allows everything. Lines that begin
// with # are comments. A trailing comment is an error, because "append # shop/orders" would
// silently grant access to all streams.
func ReadTokens(path string) (Tokens, error) {
	file, err := os.Open(path)
	if err != nil {
		// The path is omitted, because a token may stand in its place.
		return nil, fmt.Errorf("cannot open the token file: %w; set http.tokens to the path of a file that lists the tokens", errors.Unwrap(err))
	}
	defer file.Close()
	tokens := Tokens{}
	lines := bufio.NewScanner(file)
	for n := 1; lines.Scan(); n++ {
		words := strings.Fields(lines.Text())
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if err := tokens.add(words); err != nil {
			return nil, fmt.Errorf("line %d of %s: %w", n, path, err)
		}
	}
	return tokens, lines.Err()
}

// add adds the token from one line of the file. Its errors never contain the token.
func (t Tokens) add(words []string) error {
	if len(words[0]) < minTokenLength {
		return fmt.Errorf("the token must be at least %d characters long; generate a token with: openssl rand -hex 16", minTokenLength)
	}
	if strings.HasPrefix(words[0], "change-this") {
		return errors.New("the example token is public and cannot be used; generate a token with: openssl rand -hex 16")
	}
	var g grant
	if len(words) > 1 {
		g.access = httplog.Access(words[1])
	}
	if !slices.Contains([]httplog.Access{httplog.Read, httplog.Append, writeOnly, admin}, g.access) {
		return errors.New(`the token must be followed by an access level: "read", "append", "write-only" or "admin"`)
	}
	for i, word := range words[2:] {
		name := evtlog.StreamName(word)
		if strings.Contains(word, "#") {
			return errors.New("a comment cannot follow a token; move the comment to its own line")
		}
		if checkSelector(name) != nil {
			return fmt.Errorf("word %d is not a valid stream name; use a name such as shop/orders or a pattern such as shop/*", i+3)
		}
		g.streams = append(g.streams, name)
	}
	if g.access == admin && len(g.streams) > 0 {
		return errors.New(`an "admin" token cannot be restricted to streams; remove the stream names, or use "append"`)
	}
	sum := sha256.Sum256([]byte(words[0]))
	if _, repeated := t[sum]; repeated {
		return errors.New("duplicate token; list each token only once")
	}
	if g.access == writeOnly {
		g.idempotencyScope = fmt.Sprintf("%x", sum)
	}
	t[sum] = g
	return nil
}

// find looks up the request's token, which may be a bearer token, a basic-auth password or a
// cookie.
func (t Tokens) find(r *http.Request) (g grant, known bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	ok := strings.EqualFold(scheme, "Bearer")
	if _, password, basic := r.BasicAuth(); basic {
		token, ok = password, true
	}
	if cookie, err := r.Cookie(tokenCookie); !ok && err == nil {
		token = cookie.Value
	}
	g, known = t[sha256.Sum256([]byte(token))]
	return g, known
}

// authorize checks that the request's token grants access to stream.
func (t Tokens) authorize(r *http.Request, stream evtlog.StreamName, access httplog.Access) error {
	g, known := t.find(r)
	switch {
	case !known:
		return fmt.Errorf("%w; send a valid token in the Authorization: Bearer header or the %s cookie", httplog.ErrUnauthenticated, tokenCookie)
	case len(g.streams) > 0 && !slices.ContainsFunc(g.streams, func(selector evtlog.StreamName) bool { return matches(selector, stream) }):
		return fmt.Errorf("the token does not allow access to stream %s", stream)
	case access == httplog.Append && g.access == httplog.Read:
		return fmt.Errorf("the token does not allow appending to %s", stream)
	case access == httplog.Read && g.access == writeOnly:
		return fmt.Errorf("the token does not allow reading %s", stream)
	}
	return nil
}

// secrets holds the TLS certificate and the tokens, which are reloaded on SIGHUP.
type secrets struct {
	cfg         HTTP
	certificate atomic.Pointer[tls.Certificate]
	tokens      atomic.Pointer[Tokens]
}

// load reads the certificate and the tokens. On error the previous values of both stay in use.
func (s *secrets) load() error {
	var pair *tls.Certificate
	if s.cfg.Cert != "" {
		read, err := tls.LoadX509KeyPair(s.cfg.Cert, s.cfg.Key)
		if err != nil {
			return fmt.Errorf("cannot load http.cert %s: %w", s.cfg.Cert, err)
		}
		pair = &read
	}
	var tokens *Tokens
	if s.cfg.Tokens != "" {
		read, err := ReadTokens(s.cfg.Tokens)
		if err != nil {
			return err
		}
		tokens = &read
	}
	s.certificate.Store(pair)
	s.tokens.Store(tokens)
	return nil
}

// tlsConfig returns a configuration that always uses the current certificate, or nil without one.
func (s *secrets) tlsConfig() *tls.Config {
	if s.certificate.Load() == nil {
		return nil
	}
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.certificate.Load(), nil },
	}
}

// authorize implements [httplog.Options.Authorize]. Without a token file it allows every request,
// because the server then listens only on a loopback address.
func (s *secrets) authorize(r *http.Request, stream evtlog.StreamName, access httplog.Access) error {
	tokens := s.tokens.Load()
	if tokens == nil {
		return nil
	}
	return tokens.authorize(r, stream, access)
}

// idempotencyScope implements [httplog.Options.IdempotencyScope].
func (s *secrets) idempotencyScope(r *http.Request) string {
	tokens := s.tokens.Load()
	if tokens == nil {
		return ""
	}
	g, _ := tokens.find(r)
	return g.idempotencyScope
}

// requireReadAll serves a page only to clients that may read all streams.
func (s *secrets) requireReadAll(page http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if tokens := s.tokens.Load(); tokens != nil {
			if g, known := tokens.find(r); !known || !g.readsAll() {
				w.Header().Set("WWW-Authenticate", `Basic realm="evtlog: enter any user name, and a token as the password"`)
				http.Error(w, "a token with read access to all streams is required", http.StatusUnauthorized)
				return
			}
		}
		page.ServeHTTP(w, r)
	})
}

// isAuthenticated reports whether the request has any valid token, or the server uses no tokens.
func (s *secrets) isAuthenticated(r *http.Request) bool {
	tokens := s.tokens.Load()
	if tokens == nil {
		return true
	}
	_, known := tokens.find(r)
	return known
}

// isAdmin reports whether the request has an admin token, or the server uses no tokens.
func (s *secrets) isAdmin(r *http.Request) bool {
	tokens := s.tokens.Load()
	if tokens == nil {
		return true
	}
	g, _ := tokens.find(r)
	return g.access == admin
}

var errTokenChanged = errors.New("the request's token was revoked or changed; retry with a valid token")

// abortOnTokenChange aborts a GET response at the first write after its token is revoked or its
// permissions change. Otherwise a slow client could keep downloading indefinitely.
func (s *secrets) abortOnTokenChange(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		first, known := s.tokens.Load().find(r)
		if !known || r.Method != http.MethodGet {
			next.ServeHTTP(w, r)
			return
		}
		out := &revocableWriter{ResponseWriter: w, allowed: func() bool {
			now, _ := s.tokens.Load().find(r)
			return now.access == first.access && slices.Equal(now.streams, first.streams)
		}}
		next.ServeHTTP(out, r)
		if out.denied {
			panic(http.ErrAbortHandler) // or the response would look complete
		}
	})
}

// revocableWriter fails all writes once allowed has returned false.
type revocableWriter struct {
	http.ResponseWriter
	allowed func() bool
	denied  bool
}

// Write implements io.Writer.
func (w *revocableWriter) Write(p []byte) (int, error) {
	w.denied = w.denied || !w.allowed()
	if w.denied {
		return 0, errTokenChanged
	}
	return w.ResponseWriter.Write(p)
}

// Unwrap is called by http.ResponseController.
func (w *revocableWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
