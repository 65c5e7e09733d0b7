package httplog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

// Access is what a request wants to do with a stream.
type Access string

// The kinds of access.
const (
	Read   Access = "read"
	Append Access = "append"
)

// ErrUnauthenticated is for [Options.Authorize]: the request has no credentials, or invalid
// ones. The reply is 401.
var ErrUnauthenticated = errors.New("authentication required")

// ErrTooManyStreams is for [Options.Open]: the request would create a stream above the server's limit.
// The reply is 403, which clients do not repeat, with the text of the error.
var ErrTooManyStreams = errors.New("too many streams")

// Public is an [Options.Authorize] that allows every request. Use it only if
// everyone who reaches the handler may read and append to every open stream.
func Public(*http.Request, evtlog.StreamName, Access) error { return nil }

// Options of a [Handler]. Only Authorize is required.
type Options struct {
	// Authorize allows or rejects each request. If it returns nil, the request is served;
	// an error rejects it with 403, or with 401 if it is ErrUnauthenticated. The
	// client gets the text of the error. It also runs for streams that do not exist.
	// A request with r.URL.Query().Get("key") reaches only the records of that key.
	// An append with if-last and a PUT also read, so Authorize runs for Append and then for Read. If it
	// denies Read, a PUT may not contain records, and its reply says nothing about the stream.
	//
	// An EventSource cannot send an Authorization header: let browsers use a cookie
	// with SameSite=Lax or Strict. A token in the URL ends up in access logs.
	Authorize func(r *http.Request, stream evtlog.StreamName, access Access) error
	// IdempotencyScope returns the namespace of the Idempotency-Key or Producer-Id of an authorized append,
	// such as the name of its user. Within a namespace, a client that guesses another client's key learns
	// whether that append exists and has the same records, so give each client that may not read a
	// namespace of its own. "" is the namespace that Go programs use, and nil selects it for all requests.
	IdempotencyScope func(r *http.Request) string
	// Open returns the stream of a request that Authorize has allowed, or nil for 404. It may open the
	// stream, and for a POST or a PUT create it; created then is true. It runs for each request, also
	// concurrently. An error gives 503, or 403 if it wraps ErrTooManyStreams. nil serves the open streams.
	Open func(r *http.Request, stream evtlog.StreamName) (s *runtime.Stream, created bool, err error)
	// Origins are the web pages of other origins that may use the handler, with
	// cookies, such as "https://game.example.com". None by default.
	Origins []string
	// MaxLive is how many live readers (long-poll and server-sent events) are served
	// at once; the next one gets 503. 0 means 10,000. One takes about 40 KiB.
	MaxLive int
	// MaxBody is the largest body of a request in bytes, compressed and unpacked. 0 means 8 MiB.
	MaxBody int64
	// LongPoll is how long a long-poll waits for a record. 0 means 20 s.
	LongPoll time.Duration
	// EventStream is how long a response of server-sent events lasts. The client then
	// continues with a new request. 0 means 60 s.
	EventStream time.Duration
	// Logger gets the cause of failures on the server's side, which clients do not get, and the rejected
	// batches of producers: at most one line a second. nil means slog.Default().
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	if o.MaxLive == 0 {
		o.MaxLive = 10_000
	}
	if o.MaxBody == 0 {
		o.MaxBody = 8 << 20
	}
	if o.LongPoll == 0 {
		o.LongPoll = 20 * time.Second
	}
	if o.EventStream == 0 {
		o.EventStream = time.Minute
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	return o
}

func (o Options) validate() error {
	if o.Authorize == nil {
		return &evtlog.ConfigError{Field: "Options.Authorize", Reason: "it is nil", Hint: "set a function that checks requests, or httplog.Public to allow every request"}
	}
	for field, negative := range map[string]bool{
		"MaxLive": o.MaxLive < 0, "MaxBody": o.MaxBody < 0, "LongPoll": o.LongPoll < 0, "EventStream": o.EventStream < 0,
	} {
		if negative {
			return &evtlog.ConfigError{Field: "Options." + field, Reason: "it is negative", Hint: "leave it out for the default"}
		}
	}
	for i, origin := range o.Origins {
		u, err := url.Parse(origin)
		if err != nil || u.Host == "" || u.Scheme+"://"+u.Host != origin {
			return &evtlog.ConfigError{Field: fmt.Sprintf("Options.Origins[%d]", i), Value: origin, Reason: "it is not an origin", Hint: "write scheme, host and port only, such as https://game.example.com"}
		}
	}
	return nil
}

// Handler serves the open streams of one runtime. It is safe for concurrent use.
type Handler struct {
	rt   *runtime.Runtime
	opts Options
	// crossOrigin rejects appends that a page of another origin makes a browser send.
	crossOrigin *http.CrossOriginProtection
	// live has an element for each live reader.
	live  chan struct{}
	reads httpio.Reads
	// sending counts pages, and receiving the bodies of POSTs.
	sending, receiving budget
	decoders           decoders
	encoded            *sharedJSON
	buffers            buffers
	deferred           deferredBatches
	// logged is the Unix time of the last log line.
	logged atomic.Int64
	// draining ends once Drain is called.
	draining context.Context
	drain    context.CancelFunc
}

// New returns the handler of rt's open streams. Mount it at the root, or below a
// prefix with http.StripPrefix. The error is an [*evtlog.ConfigError].
//
// The handler disconnects a client that takes more than ten seconds for 64 KiB of a body or a
// response. This replaces the server's ReadTimeout and WriteTimeout; set ReadHeaderTimeout.
//
// Middleware that wraps the http.ResponseWriter should have an Unwrap method, and a Flush method
// if it compresses. Without Unwrap only the server's timeouts apply: keep WriteTimeout above
// [Options.EventStream]. Without both, a response of server-sent events ends after its first
// records, and the client reconnects for the next ones.
func New(rt *runtime.Runtime, opts Options) (*Handler, error) {
	if err := opts.validate(); err != nil {
		return nil, err
	}
	opts = opts.withDefaults()
	h := &Handler{
		rt:          rt,
		opts:        opts,
		crossOrigin: http.NewCrossOriginProtection(),
		live:        make(chan struct{}, opts.MaxLive),
		reads:       httpio.NewReads(),
		decoders:    newDecoders(),
		encoded:     newSharedJSON(),
	}
	for _, origin := range opts.Origins {
		if err := h.crossOrigin.AddTrustedOrigin(origin); err != nil {
			return nil, &evtlog.ConfigError{Field: "Options.Origins", Value: origin, Reason: "it is not an origin", Err: err}
		}
	}
	h.draining, h.drain = context.WithCancel(context.Background())
	return h, nil
}

// Drain ends all live responses cleanly, so that their clients continue at another
// server, and rejects new ones. Call it before http.Server.Shutdown, which waits
// for them: server.RegisterOnShutdown(handler.Drain).
func (h *Handler) Drain() { h.drain() }

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	httpio.Deadlines(http.HandlerFunc(h.reply), httpio.Timeout).ServeHTTP(w, r)
}

func (h *Handler) reply(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	h.allowOrigin(w, r)
	if r.Method == http.MethodOptions {
		w.Header().Set("Allow", allowed)
		w.WriteHeader(http.StatusNoContent)
		return
	}
	if err := h.serve(w, r); err != nil {
		h.reject(w, r, err)
	}
}

const allowed = "GET, HEAD, POST, PUT, OPTIONS"

func (h *Handler) serve(w http.ResponseWriter, r *http.Request) error {
	access, err := accessOf(r.Method)
	if err != nil {
		return err
	}
	name, query, err := h.admit(r, access)
	if err != nil {
		return err
	}
	if access == Append {
		return h.change(w, r, name, query)
	}
	q, err := h.parseRead(w, r, name, query)
	if err != nil {
		return err
	}
	return h.read(q)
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

// admit checks the origin, the rights and the parameters of a request, and returns its stream's name and its query.
func (h *Handler) admit(r *http.Request, access Access) (evtlog.StreamName, url.Values, error) {
	if err := h.crossOrigin.Check(r); err != nil {
		return "", nil, &rejection{http.StatusForbidden, fmt.Errorf("%w; add the page's origin to the server's origins (http.origins, Options.Origins)", err)}
	}
	name := evtlog.StreamName(strings.TrimPrefix(r.URL.Path, "/"))
	if err := name.Check(); err != nil {
		return "", nil, &rejection{http.StatusNotFound, err}
	}
	if err := h.opts.Authorize(r, name, access); err != nil {
		return "", nil, denied(err)
	}
	query, err := url.ParseQuery(r.URL.RawQuery) // URL.Query would drop a malformed parameter
	if err != nil {
		return "", nil, badRequest("%w; escape the values of the query", err)
	}
	if err := checkParameters(query, access); err != nil {
		return "", nil, err
	}
	if query.Has("if-last") { // a 412 has the last id
		if err := h.opts.Authorize(r, name, Read); err != nil {
			return "", nil, denied(fmt.Errorf("if-last needs the right to read: %w", err))
		}
	}
	return name, query, nil
}

// allowOrigin lets the pages of Options.Origins use the reply.
func (h *Handler) allowOrigin(w http.ResponseWriter, r *http.Request) {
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
	head.Set("Access-Control-Expose-Headers", "Stream-Next-Offset, Stream-Cursor, Stream-Up-To-Date, ETag, Retry-After, Idempotent-Replayed, "+
		"Producer-Epoch, Producer-Seq, Producer-Expected-Seq, Producer-Received-Seq")
	if r.Method == http.MethodOptions {
		head.Set("Access-Control-Allow-Methods", allowed)
		// The origin is trusted, and Authorize or middleware may read any header.
		head.Set("Access-Control-Allow-Headers", r.Header.Get("Access-Control-Request-Headers"))
		head.Set("Access-Control-Max-Age", "600")
	}
}

// stream returns the stream of an authorized request. created is true if this request has created it.
func (h *Handler) stream(r *http.Request, name evtlog.StreamName) (stream *runtime.Stream, created bool, err error) {
	if h.opts.Open == nil {
		stream = h.rt.Stream(name)
	} else {
		stream, created, err = h.opts.Open(r, name)
	}
	switch {
	case errors.Is(err, ErrTooManyStreams):
		return nil, false, &rejection{http.StatusForbidden, err}
	case err != nil:
		return nil, false, err
	case stream == nil:
		return nil, false, &rejection{http.StatusNotFound, fmt.Errorf("there is no stream %s on this server", name)}
	}
	return stream, created, nil
}

// single returns the value of a parameter or header, or "" if the request lacks it. A client that
// sends an empty value, or two, must not get less than it has asked for.
func single(name string, values []string) (string, error) {
	switch {
	case len(values) == 0:
		return "", nil
	case len(values) > 1 || values[0] == "":
		return "", badRequest("%s is empty or repeated; send one value, or leave it out", name)
	}
	return values[0], nil
}

// selectKey returns the key that the parameter key names, or else the whole stream.
func selectKey(stream *runtime.Stream, query url.Values) (runtime.Log, error) {
	key, err := single("key", query["key"])
	if key == "" {
		return stream, err
	}
	if err := evtlog.CheckKey(key); err != nil {
		return nil, badRequest("%w", err)
	}
	return stream.Key(key), nil
}

// parameters are the names in a query that the handler reads, for each kind of access.
var parameters = map[Access][]string{
	Read:   {"key", "offset", "from", "to", "live", "cursor", "page"},
	Append: {"key", "if-last", "wait", "records"},
}

// checkParameters rejects a parameter that is meant for the handler, and would be ignored. Other
// unknown parameters pass, because Authorize or middleware may read them.
func checkParameters(query url.Values, access Access) error {
	for name := range query {
		if slices.Contains(parameters[access], name) {
			continue
		}
		if advice := adviceFor(name, access); advice != "" {
			return badRequest("the parameter %.40s would be ignored; %s", name, advice)
		}
	}
	return nil
}

// adviceFor says what to send in place of an unknown parameter, or "" if it resembles no known one.
func adviceFor(name string, access Access) string {
	resembles := func(known string) bool { return plainName(known) == plainName(name) }
	if i := slices.IndexFunc(parameters[access], resembles); i >= 0 {
		return "send the parameter " + parameters[access][i]
	}
	switch {
	case slices.ContainsFunc(parameters[Read], resembles):
		return "send it only with a GET"
	case slices.ContainsFunc(parameters[Append], resembles):
		return "send it only with a POST"
	case resembles("idempotency-key"):
		return "send the header Idempotency-Key"
	case resembles("limit"), resembles("reverse"):
		return "narrow a read with from and to"
	}
	return ""
}

var withoutSeparators = strings.NewReplacer("-", "", "_", "")

// plainName removes the case, the separators and the plural from a name.
func plainName(name string) string {
	return strings.TrimSuffix(withoutSeparators.Replace(strings.ToLower(name)), "s")
}

// rejection is an error with the status that the client is given.
type rejection struct {
	status int
	err    error
}

func (e *rejection) Error() string { return e.err.Error() }
func (e *rejection) Unwrap() error { return e.err }

// withHeaders is an error whose reply has headers with numbers.
type withHeaders struct {
	error
	headers map[string]uint64
}

func (e *withHeaders) Unwrap() error { return e.error }

var errMethod = &rejection{http.StatusMethodNotAllowed, errors.New("only GET, HEAD, POST and PUT are served; delete a stream with the command line")}

func badRequest(format string, args ...any) error {
	return &rejection{http.StatusBadRequest, fmt.Errorf(format, args...)}
}

func denied(err error) error {
	if errors.Is(err, ErrUnauthenticated) {
		return &rejection{http.StatusUnauthorized, err}
	}
	return &rejection{http.StatusForbidden, err}
}

// reject replies with an error as plain text.
func (h *Handler) reject(w http.ResponseWriter, r *http.Request, err error) {
	status, next := statusOf(err)
	head := w.Header()
	head.Del("ETag")
	// The producer of the JavaScript client drops an error unless the program has asked for it.
	if status >= http.StatusInternalServerError || r.Header.Get("Producer-Id") != "" {
		h.logFailure(r, err)
	}
	if extra, ok := errors.AsType[*withHeaders](err); ok {
		for name, value := range extra.headers {
			head.Set(name, strconv.FormatUint(value, 10))
		}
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
		head.Set("Allow", allowed)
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

// logFailure logs at most one line a second: during an outage every client fails again and again.
func (h *Handler) logFailure(r *http.Request, err error) {
	now := time.Now().Unix()
	previous := h.logged.Swap(now)
	if previous != now {
		h.opts.Logger.WarnContext(r.Context(), "httplog: request failed", "method", r.Method, "path", r.URL.Path, "err", err)
	}
}

// publicText returns the text of an error for the client. The errors of Redis and of the archive
// name addresses, users and files, so only the log gets them.
func publicText(err error) string {
	var rejected *rejection
	var uncertain *evtlog.UncertainError
	var overtaken *evtlog.NonMonotonicError
	switch status, _ := statusOf(err); {
	case errors.As(err, &overtaken): // without the newest id, which the client may not be allowed to read
		return (&evtlog.NonMonotonicError{Stream: overtaken.Stream, ID: overtaken.ID}).Error()
	case errors.As(err, &rejected), status < statusClientGone:
		return err.Error()
	case errors.As(err, &uncertain):
		return fmt.Sprintf("the append of %s is uncertain (%s); look for this id in the stream before you repeat a request without an Idempotency-Key", uncertain.ID, publicReason(err))
	}
	return "the stream is unavailable, and " + publicReason(err) + "; repeat the request later"
}

// publicReason names a full disk, and no other cause.
func publicReason(err error) string {
	if errors.Is(err, evtlog.ErrNoSpace) {
		return "the server has no space left on its disk"
	}
	return "the server's log says why"
}

// statusClientGone is nginx's status for a request that the client has cancelled.
const statusClientGone = 499

// statusOf returns the status for an error, and where to continue after a gap or a conflict.
func statusOf(err error) (status int, next evtid.ID) {
	var rejected *rejection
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
		return http.StatusGatewayTimeout, next // the text names the id
	case errors.Is(err, evtlog.ErrNotArchived):
		return http.StatusConflict, next // the text asks for a new idempotency key
	case errors.As(err, &overtaken):
		return http.StatusConflict, next // not 503, which clients repeat silently
	case errors.Is(err, evtlog.ErrIdempotencyMismatch):
		return http.StatusUnprocessableEntity, next
	case errors.Is(err, evtlog.ErrTooLarge):
		return http.StatusRequestEntityTooLarge, next
	case errors.Is(err, evtlog.ErrBadField):
		return http.StatusBadRequest, next
	case errors.Is(err, evtlog.ErrReadOnlyStream):
		return http.StatusMethodNotAllowed, next
	case errors.Is(err, context.Canceled):
		return statusClientGone, next
	}
	return http.StatusServiceUnavailable, next
}
