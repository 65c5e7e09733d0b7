package httplog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

// Access is the permission that a request needs on a stream. It is passed to [Options.Authorize].
type Access string

const (
	// Read is required for GET and HEAD requests.
	Read Access = "read"
	// Append is required for POST and PUT requests.
	Append Access = "append"
)

// ErrUnauthenticated is the error that [Options.Authorize] should return or wrap when a request has
// missing or invalid credentials. The handler then responds with 401 instead of 403.
var ErrUnauthenticated = errors.New("authentication required")

// ErrTooManyStreams is the error that [Options.Open] should return or wrap when creating a stream
// would exceed the server's limit. The handler responds with the error's text and status 403, which
// clients do not retry.
var ErrTooManyStreams = errors.New("too many streams")

// Public is an [Options.Authorize] that allows every request. Use it only if
// everyone who reaches the handler may read and append to every open stream.
func Public(*http.Request, evtlog.StreamName, Access) error { return nil }

// Options configures a [Handler]. Only Authorize is required.
type Options struct {
	// Authorize decides whether a request may access a stream, and is called even if the stream
	// does not exist. Return nil to allow the request. An error is sent to the client as text, with
	// status 401 if it wraps [ErrUnauthenticated] and 403 otherwise.
	//
	// To restrict a client to one key, check r.URL.Query().Get("key"). A request with that
	// parameter can access only the records of that key.
	//
	// A PUT and an append with if-last reveal the state of the stream, so Authorize is called for
	// [Append] and then for [Read]. If Read is denied, only a PUT without records succeeds, and its
	// response reveals nothing about the stream.
	//
	// A browser's EventSource cannot send an Authorization header, so accept a cookie with
	// SameSite=Lax or Strict. Avoid tokens in URLs, which end up in access logs.
	Authorize func(r *http.Request, stream evtlog.StreamName, access Access) error
	// IdempotencyScope returns the namespace for the Idempotency-Key of an
	// authorized append, for example the user's name. If IdempotencyScope is nil, all requests use
	// the namespace "", which appends from Go also use.
	//
	// Give each client without read access its own namespace. Otherwise the client could guess
	// another client's idempotency key, and learn whether that append exists and contains given
	// records.
	IdempotencyScope func(r *http.Request) string
	// Open looks up the stream for an authorized request. It is called for every request and must
	// be safe for concurrent use. It may open the stream on demand and, for a POST or PUT, create
	// the stream and return created = true.
	//
	// A nil stream results in status 404. An error normally results in 503, or in 403 if it wraps
	// [ErrTooManyStreams]. If Open is nil, the handler serves the streams that are already open in
	// the runtime.
	Open func(r *http.Request, stream evtlog.StreamName) (s *runtime.Stream, created bool, err error)
	// Origins lists the origins, such as "https://game.example.com", whose pages may send
	// cross-origin (CORS) requests, including cookies. By default no other origin is allowed.
	Origins []string
	// MaxLive limits the number of concurrent live readers, that is, long polls and server-sent
	// event streams. Further readers are rejected with 503. Each reader uses about 40 KiB. Zero
	// means 10,000.
	MaxLive int
	// MaxBody is the maximum size of a request body in bytes, both before and after decompression.
	// A larger body is rejected with 413. Zero means 8 MiB.
	MaxBody int64
	// LongPollTimeout is how long a long poll waits for a record before it returns 204. Zero means
	// 20 seconds.
	LongPollTimeout time.Duration
	// EventStreamTimeout is how long a server-sent event stream stays open. The client then
	// reconnects and resumes from its offset. Zero means 60 seconds.
	EventStreamTimeout time.Duration
	// Logger receives the causes of server-side failures, which are hidden from clients, and the
	// rejections of requests with Producer-Id. At most one line is logged per second. Nil means
	// [slog.Default].
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	if o.MaxLive == 0 {
		o.MaxLive = 10_000
	}
	if o.MaxBody == 0 {
		o.MaxBody = 8 << 20
	}
	if o.LongPollTimeout == 0 {
		o.LongPollTimeout = 20 * time.Second
	}
	if o.EventStreamTimeout == 0 {
		o.EventStreamTimeout = time.Minute
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	return o
}

func (o Options) validate() error {
	if o.Authorize == nil {
		return &evtlog.ConfigError{Field: "Options.Authorize", Reason: "must not be nil", Hint: "set it to a function that authorizes requests, or to httplog.Public to allow every request"}
	}
	for field, negative := range map[string]bool{
		"MaxLive":            o.MaxLive < 0,
		"MaxBody":            o.MaxBody < 0,
		"LongPollTimeout":    o.LongPollTimeout < 0,
		"EventStreamTimeout": o.EventStreamTimeout < 0,
	} {
		if negative {
			return &evtlog.ConfigError{Field: "Options." + field, Reason: "must not be negative", Hint: "leave it unset to use the default"}
		}
	}
	for i, origin := range o.Origins {
		if !isOrigin(origin) {
			return &evtlog.ConfigError{Field: fmt.Sprintf("Options.Origins[%d]", i), Value: origin, Reason: "must be an origin", Hint: "specify the scheme, host and port only, such as https://game.example.com"}
		}
	}
	return nil
}

// isOrigin reports whether s consists of only a scheme, a host and an optional port.
func isOrigin(s string) bool {
	u, err := url.Parse(s)
	if err != nil {
		return false
	}
	return u.Host != "" && u.Scheme+"://"+u.Host == s
}

// Handler is an [http.Handler] that lets clients read and append to the streams of one runtime.
// Create it with [New]. It is safe for concurrent use.
type Handler struct {
	rt   *runtime.Runtime
	opts Options
	// crossOrigin protects appends against cross-site request forgery.
	crossOrigin *http.CrossOriginProtection
	// liveReaders is a semaphore that enforces Options.MaxLive.
	liveReaders chan struct{}
	reads       httpio.ReadLimiter
	// responseBudget and requestBudget limit the memory used by response and request bodies.
	responseBudget, requestBudget memoryBudget
	decoders                      decodeLimiter
	jsonCache                     *jsonCache
	buffers                       bufferPool
	// lastLogSecond is the Unix time of the last log line.
	lastLogSecond atomic.Int64
	// draining is cancelled by Drain.
	draining context.Context
	drain    context.CancelFunc
}

// New returns a handler that serves the streams of rt. Mount it at the root, or under a prefix with
// [http.StripPrefix]. New returns an [*evtlog.ConfigError] if opts is invalid.
//
// The handler disconnects a client that takes more than ten seconds to send or receive 64 KiB.
// These deadlines override the server's ReadTimeout and WriteTimeout, but you should still set
// ReadHeaderTimeout.
//
// Middleware that wraps the [http.ResponseWriter] should provide an Unwrap method, and a Flush
// method if it compresses. Without Unwrap only the server's timeouts apply, so keep WriteTimeout
// above [Options.EventStreamTimeout]. With neither method, a server-sent event stream ends after
// its first records, and the client must reconnect for more.
func New(rt *runtime.Runtime, opts Options) (*Handler, error) {
	if err := opts.validate(); err != nil {
		return nil, err
	}
	opts = opts.withDefaults()
	h := &Handler{
		rt:          rt,
		opts:        opts,
		crossOrigin: http.NewCrossOriginProtection(),
		liveReaders: make(chan struct{}, opts.MaxLive),
		reads:       httpio.NewReadLimiter(),
		decoders:    newDecodeLimiter(),
		jsonCache:   newJSONCache(),
	}
	for _, origin := range opts.Origins {
		if err := h.crossOrigin.AddTrustedOrigin(origin); err != nil {
			return nil, &evtlog.ConfigError{Field: "Options.Origins", Value: origin, Reason: "must be an origin", Err: err}
		}
	}
	h.draining, h.drain = context.WithCancel(context.Background())
	return h, nil
}

// Drain ends all long polls and server-sent event streams cleanly and rejects new ones, so that
// their clients can resume on another server. It does not wait. Call Drain when shutting down,
// because [http.Server.Shutdown] would otherwise wait for those responses:
//
//	server.RegisterOnShutdown(handler.Drain)
func (h *Handler) Drain() { h.drain() }

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	httpio.Deadlines(http.HandlerFunc(h.reply), httpio.Timeout).ServeHTTP(w, r)
}

func (h *Handler) reply(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	h.setCORSHeaders(w, r)
	if r.Method == http.MethodOptions {
		w.Header().Set("Allow", allowedMethods)
		w.WriteHeader(http.StatusNoContent)
		return
	}
	if err := h.serve(w, r); err != nil {
		h.writeError(w, r, err)
	}
}

const allowedMethods = "GET, HEAD, POST, PUT, OPTIONS"

func (h *Handler) serve(w http.ResponseWriter, r *http.Request) error {
	access, err := accessOf(r.Method)
	if err != nil {
		return err
	}
	name, query, err := h.checkRequest(r, access)
	if err != nil {
		return err
	}
	if access == Append {
		return h.serveWrite(w, r, name, query)
	}
	q, err := h.parseRead(w, r, name, query)
	if err != nil {
		return err
	}
	return h.serveRead(q)
}

func accessOf(method string) (Access, error) {
	switch method {
	case http.MethodGet, http.MethodHead:
		return Read, nil
	case http.MethodPost, http.MethodPut:
		return Append, nil
	}
	return "", errMethod
}

// checkRequest checks the origin, authorization and parameters of a request. It returns the stream
// name and the parsed query.
func (h *Handler) checkRequest(r *http.Request, access Access) (evtlog.StreamName, url.Values, error) {
	if err := h.crossOrigin.Check(r); err != nil {
		return "", nil, &statusError{http.StatusForbidden, fmt.Errorf("%w; add the page's origin to http.origins (Options.Origins in Go)", err)}
	}
	name := evtlog.StreamName(strings.TrimPrefix(r.URL.Path, "/"))
	if err := name.Check(); err != nil {
		return "", nil, &statusError{http.StatusNotFound, err}
	}
	if err := h.opts.Authorize(r, name, access); err != nil {
		return "", nil, authorizationError(err)
	}
	query, err := url.ParseQuery(r.URL.RawQuery) // URL.Query would drop a malformed parameter
	if err != nil {
		return "", nil, badRequest("invalid query string: %w; use percent-encoding for the parameter values", err)
	}
	if err := checkParameters(query, access); err != nil {
		return "", nil, err
	}
	if query.Has("if-last") { // a 412 response would reveal the last ID
		if err := h.opts.Authorize(r, name, Read); err != nil {
			return "", nil, authorizationError(fmt.Errorf("if-last requires read access: %w", err))
		}
	}
	return name, query, nil
}

// setCORSHeaders allows a page from one of Options.Origins to read the response.
func (h *Handler) setCORSHeaders(w http.ResponseWriter, r *http.Request) {
	if len(h.opts.Origins) == 0 {
		return
	}
	head := w.Header()
	head.Add("Vary", "Origin")
	origin := r.Header.Get("Origin")
	if !slices.Contains(h.opts.Origins, origin) {
		return
	}
	head.Set("Access-Control-Allow-Origin", origin)
	head.Set("Access-Control-Allow-Credentials", "true")
	head.Set("Access-Control-Expose-Headers", "Stream-Next-Offset, Stream-Cursor, Stream-Up-To-Date, ETag, Retry-After, Idempotent-Replayed")
	if r.Method == http.MethodOptions {
		head.Set("Access-Control-Allow-Methods", allowedMethods)
		// The origin is trusted, and Authorize or middleware may read any header.
		head.Set("Access-Control-Allow-Headers", r.Header.Get("Access-Control-Request-Headers"))
		head.Set("Access-Control-Max-Age", "600")
	}
}

// openStream returns the stream for an authorized request, and whether the request created it.
func (h *Handler) openStream(r *http.Request, name evtlog.StreamName) (stream *runtime.Stream, created bool, err error) {
	if h.opts.Open == nil {
		stream = h.rt.Stream(name)
	} else {
		stream, created, err = h.opts.Open(r, name)
	}
	switch {
	case errors.Is(err, ErrTooManyStreams):
		return nil, false, &statusError{http.StatusForbidden, err}
	case err != nil:
		return nil, false, err
	case stream == nil:
		return nil, false, &statusError{http.StatusNotFound, fmt.Errorf("stream %s not found on this server", name)}
	}
	return stream, created, nil
}

// singleValue returns the only value of a parameter or header, or "" if it is absent. Empty and
// multiple values are errors, because ignoring them could silently drop a filter or precondition.
func singleValue(name string, values []string) (string, error) {
	switch {
	case len(values) == 0:
		return "", nil
	case len(values) > 1 || values[0] == "":
		return "", badRequest("%s must have exactly one non-empty value", name)
	}
	return values[0], nil
}

// selectLog returns the log of the key named in the query, or else the whole stream.
func selectLog(stream *runtime.Stream, query url.Values) (runtime.Log, error) {
	key, err := singleValue("key", query["key"])
	if err != nil {
		return stream, err
	}
	if key == "" {
		return stream, nil
	}
	if err := evtlog.CheckKey(key); err != nil {
		return nil, badRequest("%w", err)
	}
	return stream.Key(key), nil
}

// knownParameters lists the query parameters that the handler accepts for each kind of access.
var knownParameters = map[Access][]string{
	Read:   {"key", "offset", "from", "to", "limit", "live", "cursor", "page"},
	Append: {"key", "if-last", "wait", "records", "force"},
}

// checkParameters rejects query parameters that look like mistakes, such as if_last for if-last.
// Other unknown parameters are allowed, because Authorize or middleware may use them.
func checkParameters(query url.Values, access Access) error {
	for name := range query {
		if slices.Contains(knownParameters[access], name) {
			continue
		}
		if advice := adviceFor(name, access); advice != "" {
			return badRequest("unsupported parameter %.40q; %s", name, advice)
		}
	}
	return nil
}

// adviceFor suggests a replacement for an unknown parameter. It returns "" if the name does not
// look like a mistake.
func adviceFor(name string, access Access) string {
	resembles := func(known string) bool { return normalizeParameter(known) == normalizeParameter(name) }
	if i := slices.IndexFunc(knownParameters[access], resembles); i >= 0 {
		return "use the parameter " + knownParameters[access][i]
	}
	switch {
	case slices.ContainsFunc(knownParameters[Read], resembles):
		return "use it only with GET"
	case slices.ContainsFunc(knownParameters[Append], resembles):
		return "use it only with POST"
	case resembles("idempotency-key"):
		return "use the Idempotency-Key header"
	case resembles("reverse"):
		return "select a time range with from and to"
	}
	return ""
}

var withoutSeparators = strings.NewReplacer("-", "", "_", "")

// normalizeParameter lowercases a name and removes separators and a trailing "s".
func normalizeParameter(name string) string {
	return strings.TrimSuffix(withoutSeparators.Replace(strings.ToLower(name)), "s")
}
