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

// tokenCookie is where a browser keeps its token: an EventSource sends no header.
const tokenCookie = "evtlog_token"

// admin allows backups, and changes by the console or a command, and also reading and appending.
const admin httplog.Access = "admin"

// writeOnly allows appending and creating streams, and no reading.
const writeOnly httplog.Access = "write-only"

// minToken is the shortest token that is accepted.
const minToken = 16

// Tokens has the rights of each token. The keys are SHA-256 sums, so that the time
// of a lookup reveals nothing about a token.
type Tokens map[[sha256.Size]byte]grant

type grant struct {
	access httplog.Access
	// streams are the streams and patterns that it is for, none for all.
	streams []evtlog.StreamName
	// idempotencyScope identifies a write-only token. It is empty for tokens that may read.
	idempotencyScope string
}

// readsAll reports whether the token may read every stream.
func (g grant) readsAll() bool { return len(g.streams) == 0 && g.access != writeOnly }

// ReadTokens reads a file with a line for each token: the token, what it allows, and
// the streams that it is for, or nothing for all:
//
//	5nQ0b1Yk3m…  append      shop/orders shop/carts
//	t7LxVe20Hd…  write-only  hooks/*
//	Zr81pWc0aJ…  read
//
// "append" also allows reading, and "write-only" does not. Lines that begin with # are comments. A # elsewhere is an error:
// ignoring the rest of the line would make "append # shop/orders" a token for all streams.
func ReadTokens(path string) (Tokens, error) {
	file, err := os.Open(path)
	if err != nil {
		// The path is left out, because a token may stand in its place.
		return nil, fmt.Errorf("serve: http.tokens: %w; give the path of a file of tokens", errors.Unwrap(err))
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
			return nil, fmt.Errorf("serve: line %d of %s: %w", n, path, err)
		}
	}
	return tokens, lines.Err()
}

// add takes the words of a line. Its errors do not show the token.
func (t Tokens) add(words []string) error {
	if len(words[0]) < minToken {
		return fmt.Errorf("the token is shorter than %d characters; make one with: openssl rand -hex 16", minToken)
	}
	if strings.HasPrefix(words[0], "change-this") {
		return errors.New("the token is the published example; make one with: openssl rand -hex 16")
	}
	var g grant
	if len(words) > 1 {
		g.access = httplog.Access(words[1])
	}
	if !slices.Contains([]httplog.Access{httplog.Read, httplog.Append, writeOnly, admin}, g.access) {
		return errors.New(`the second word says what the token allows: "read", "append" or "write-only", or "admin" for changes in the console and by commands`)
	}
	for i, word := range words[2:] {
		name := evtlog.StreamName(word)
		if strings.Contains(word, "#") {
			return errors.New("a comment follows the token; put it on a line of its own")
		}
		if checkSelector(name) != nil {
			return fmt.Errorf("word %d is not the name of a stream; write one such as shop/orders or shop/*", i+3)
		}
		g.streams = append(g.streams, name)
	}
	if g.access == admin && len(g.streams) > 0 {
		return errors.New(`"admin" is for the console and backups, which have all streams; leave out the streams, or write "append"`)
	}
	sum := sha256.Sum256([]byte(words[0]))
	if _, repeated := t[sum]; repeated {
		return errors.New("an earlier line has the same token; keep one of them")
	}
	if g.access == writeOnly {
		g.idempotencyScope = fmt.Sprintf("%x", sum)
	}
	t[sum] = g
	return nil
}

// find returns the rights of the sender of a request.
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

// authorize is an httplog.Options.Authorize.
func (t Tokens) authorize(r *http.Request, stream evtlog.StreamName, access httplog.Access) error {
	g, known := t.find(r)
	switch {
	case !known:
		return fmt.Errorf("%w: send a token of this server as Authorization: Bearer, or in the cookie %s", httplog.ErrUnauthenticated, tokenCookie)
	case len(g.streams) > 0 && !slices.ContainsFunc(g.streams, func(selector evtlog.StreamName) bool { return matches(selector, stream) }):
		return fmt.Errorf("the token is not for the stream %s", stream)
	case access == httplog.Append && g.access == httplog.Read:
		return fmt.Errorf("the token allows reading %s, not appending", stream)
	case access == httplog.Read && g.access == writeOnly:
		return fmt.Errorf("the token allows appending to %s, not reading", stream)
	}
	return nil
}

// secrets are the files that are read again on SIGHUP: the certificate and the tokens.
type secrets struct {
	cfg         HTTP
	certificate atomic.Pointer[tls.Certificate]
	tokens      atomic.Pointer[Tokens]
}

// load reads the files. If one is wrong, all that was read before stays in use.
func (s *secrets) load() error {
	var pair *tls.Certificate
	if s.cfg.Cert != "" {
		read, err := tls.LoadX509KeyPair(s.cfg.Cert, s.cfg.Key)
		if err != nil {
			return fmt.Errorf("serve: http.cert %s: %w", s.cfg.Cert, err)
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

// tls returns nil if there is no certificate.
func (s *secrets) tls() *tls.Config {
	if s.certificate.Load() == nil {
		return nil
	}
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.certificate.Load(), nil },
	}
}

// authorize is an httplog.Options.Authorize. Without a file of tokens only this host
// reaches the port, and may do everything.
func (s *secrets) authorize(r *http.Request, stream evtlog.StreamName, access httplog.Access) error {
	tokens := s.tokens.Load()
	if tokens == nil {
		return nil
	}
	return tokens.authorize(r, stream, access)
}

// idempotencyScope is an httplog.Options.IdempotencyScope.
func (s *secrets) idempotencyScope(r *http.Request) string {
	tokens := s.tokens.Load()
	if tokens == nil {
		return ""
	}
	g, _ := tokens.find(r)
	return g.idempotencyScope
}

// guard serves a page only to clients that may read all streams.
func (s *secrets) guard(page http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if tokens := s.tokens.Load(); tokens != nil {
			if g, known := tokens.find(r); !known || !g.readsAll() {
				w.Header().Set("WWW-Authenticate", `Basic realm="evtlog: any user, a token for all streams as password"`)
				http.Error(w, "a token for all streams is needed, which may read them", http.StatusUnauthorized)
				return
			}
		}
		page.ServeHTTP(w, r)
	})
}

// isAdmin reports whether the sender of a request is an admin. Without tokens, only this host reaches the port.
func (s *secrets) isAdmin(r *http.Request) bool {
	tokens := s.tokens.Load()
	if tokens == nil {
		return true
	}
	g, _ := tokens.find(r)
	return g.access == admin
}

var errTokenChanged = errors.New("the token of the request was removed or changed; send the request again with a valid one")

// untilTokenChanges aborts the response to a GET at its first write after its token was removed or
// changed. A slow client could otherwise keep a download for any time.
func (s *secrets) untilTokenChanges(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		first, known := s.tokens.Load().find(r)
		if !known || r.Method != http.MethodGet {
			next.ServeHTTP(w, r)
			return
		}
		out := &guardedWriter{ResponseWriter: w, allowed: func() bool {
			now, _ := s.tokens.Load().find(r)
			return now.access == first.access && slices.Equal(now.streams, first.streams)
		}}
		next.ServeHTTP(out, r)
		if out.denied {
			panic(http.ErrAbortHandler) // or the response would look complete
		}
	})
}

// guardedWriter fails from the first write that is not allowed.
type guardedWriter struct {
	http.ResponseWriter
	allowed func() bool
	denied  bool
}

// Write implements io.Writer.
func (w *guardedWriter) Write(p []byte) (int, error) {
	w.denied = w.denied || !w.allowed()
	if w.denied {
		return 0, errTokenChanged
	}
	return w.ResponseWriter.Write(p)
}

// Unwrap is called by http.ResponseController.
func (w *guardedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
