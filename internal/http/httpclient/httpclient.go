// Package httpclient is the HTTP client with which the evtlog CLI talks to "evtlog serve" or to the
// admin socket of a data directory. [Stream] mirrors the read and append methods of runtime.Stream,
// and [Client.Run] sends administrative operations.
//
// The client does not retry writes. If a failed write may have taken effect, the error says so.
package httpclient

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/exitcode"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/internal/codec/redact"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/runtime"
)

// Client sends requests to one server.
type Client struct {
	base  *url.URL
	token string
	// name identifies the server in error messages.
	name string
	// transport is nil for the default.
	transport http.RoundTripper
}

// New returns a client for the server at the given URL, without connecting. token is sent as a
// bearer token unless it is empty.
func New(server, token string) (*Client, error) {
	base, err := url.Parse(server)
	isHTTP := err == nil && base.Host != "" && (base.Scheme == "http" || base.Scheme == "https")
	if !isHTTP {
		return nil, errors.New("must be an http:// or https:// URL, such as http://127.0.0.1:4437")
	}
	return &Client{base: base, token: token, name: redact.URLs(base.String())}, nil
}

// NewWithDialer returns a client that connects by calling dial. name identifies the server in
// errors.
func NewWithDialer(name string, dial func(context.Context) (net.Conn, error)) *Client {
	return &Client{base: &url.URL{Scheme: "http", Host: "localhost"}, name: name, transport: &http.Transport{
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		DisableKeepAlives: true, // a Client has no Close
	}}
}

// Stream is a stream of the server, or one key of it.
type Stream struct {
	// Force allows appends although the stream belongs to entities.
	Force bool

	client *Client
	name   evtlog.StreamName
	key    string
}

// Stream returns a handle for the records of one key, or for the whole stream if key is empty.
func (c *Client) Stream(name evtlog.StreamName, key string) *Stream {
	return &Stream{client: c, name: name, key: key}
}

// Backup downloads a backup in the format that backup.Unpack reads. The caller must close the
// result.
func (c *Client) Backup(ctx context.Context) (io.ReadCloser, error) {
	res, err := c.do(ctx, request{method: http.MethodGet, path: "backup.tar"})
	if err != nil {
		return nil, err
	}
	return res.Body, nil
}

type request struct {
	method, path string
	query        url.Values
	body         []byte
}

// do sends a request. Any status but 2xx is a *statusError.
func (c *Client) do(ctx context.Context, r request) (*http.Response, error) {
	to := c.base.JoinPath("/")
	to.Path += r.path
	to.RawQuery = r.query.Encode()
	req, err := http.NewRequestWithContext(ctx, r.method, to.String(), bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	// A redirect would turn an append into a read, whose reply looks like success.
	direct := http.Client{Transport: c.transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	res, err := direct.Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		failed.URL = redact.URLs(failed.URL) // net/http keeps the user name, which may be a token
		err = &requestError{server: c.name, err: failed}
	}
	if err != nil {
		return res, err
	}
	if res.StatusCode < http.StatusMultipleChoices {
		return res, nil
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	failure := &statusError{status: res.StatusCode, reply: reply{res.Header, body}}
	if c.transport == nil {
		failure.server = c.name
	}
	return nil, failure
}

// requestError reports a request that got no response. Its message names the server instead of the
// request's URL, which the user has not typed.
type requestError struct {
	server string
	err    *url.Error
}

// Error implements error.
func (e *requestError) Error() string {
	text := fmt.Sprintf("request to %s failed: %v", e.server, e.err.Err)
	if errors.As(e.err, new(x509.UnknownAuthorityError)) {
		text += "; add the authority to the system's certificates, or on Linux set $SSL_CERT_FILE to its PEM file"
	}
	return text
}

// Unwrap returns the error of the HTTP client.
func (e *requestError) Unwrap() error { return e.err }

type reply struct {
	header http.Header
	body   []byte
}

// call sends a request about the stream, and reads the whole reply.
func (s *Stream) call(ctx context.Context, r request) (reply, error) {
	r.path = string(s.name)
	if s.key != "" {
		r.query.Set("key", s.key)
	}
	res, err := s.client.do(ctx, r)
	if err != nil {
		return reply{}, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return reply{res.Header, body}, err
}

// nextOffset returns the ID after which the next read continues.
func (r reply) nextOffset() (evtid.ID, error) {
	switch text := r.header.Get("Stream-Next-Offset"); text {
	case "":
		return evtid.ID{}, errors.New("the response has no Stream-Next-Offset header; check that the URL points to an evtlog server")
	case "EVT00000000000":
		return evtid.ID{}, nil
	default:
		return evtid.Parse(text)
	}
}

func formatOffset(id evtid.ID) string { return cmp.Or(id.String(), "-1") }

type statusError struct {
	// server is empty for the admin socket, whose users need not know that it speaks HTTP.
	server string
	status int
	reply
}

// Error implements error.
func (e *statusError) Error() string {
	text := cmp.Or(fmt.Sprintf("%.500s", bytes.TrimSpace(e.body)), http.StatusText(e.status))
	if e.server != "" {
		text = fmt.Sprintf("%s replied %d %s: %.500s", e.server, e.status, http.StatusText(e.status), bytes.TrimSpace(e.body))
	}
	cause, _, _ := strings.Cut(text, "; ")
	switch e.status { // the server's remedies for these statuses name HTTP headers
	case http.StatusUnauthorized:
		return cause + "; set $EVTLOG_TOKEN to a valid token"
	case http.StatusGatewayTimeout:
		return cause
	}
	return text
}

// Unwrap returns the error that the status stands for, if any.
func (e *statusError) Unwrap() error {
	return map[int]error{
		http.StatusUnauthorized: evtlog.ErrDenied, http.StatusForbidden: evtlog.ErrDenied, http.StatusNotFound: operation.ErrNotFound,
		http.StatusGone:       evtlog.ErrGap,
		http.StatusBadGateway: evtlog.ErrUnavailable, http.StatusServiceUnavailable: evtlog.ErrUnavailable,
	}[e.status]
}

// maxBody keeps each request within one atomic append. It is half of that limit, because the server
// also counts an overhead for each field.
const maxBody = 512 << 10

// AppendBatch appends up to 500 records in order, using several requests if they are large. If a
// request fails, the receipts end with one that holds the error, for the first record of that
// request.
func (s *Stream) AppendBatch(ctx context.Context, records ...[]evtlog.Field) (receipts []evtlog.Receipt, _ error) {
	for len(receipts) < len(records) {
		body, n := encode(records[len(receipts):])
		last, err := s.post(ctx, body)
		if err != nil {
			err = explainAppendError(err, n)
			return append(receipts, evtlog.Receipt{Err: err}), err
		}
		receipts = append(receipts, receiptsThrough(last, n)...)
	}
	return receipts, nil
}

// post appends an array of records, and returns the ID of the last one.
func (s *Stream) post(ctx context.Context, array []byte) (evtid.ID, error) {
	query := url.Values{"records": {""}}
	if s.Force {
		query.Set("force", "true")
	}
	r, err := s.call(ctx, request{method: http.MethodPost, query: query, body: array})
	if err != nil {
		return evtid.ID{}, err
	}
	return r.nextOffset()
}

// receiptsThrough reconstructs the receipts of an atomic append of n records from the last ID. This
// works because the IDs of an atomic append are consecutive.
func receiptsThrough(last evtid.ID, n int) []evtlog.Receipt {
	receipts := make([]evtlog.Receipt, n)
	for i := n - 1; i >= 0; i-- {
		receipts[i].ID = last
		if last.Seq() > 0 {
			last = last.Prev()
		} else {
			last, _ = evtid.Make(last.UnixMilli()-1, last.Node(), evtid.MaxSeq)
		}
	}
	return receipts
}

// encode returns an array of the first n records: as many as fit maxBody, and at least one.
func encode(records [][]evtlog.Field) (array []byte, n int) {
	array = []byte{'['}
	for ; n < len(records); n++ {
		text := recordjson.Append(nil, evtlog.Record{Fields: records[n]})
		if n > 0 {
			if len(array)+len(text) > maxBody {
				break
			}
			array = append(array, ',')
		}
		array = append(array, text...)
	}
	return append(array, ']'), n
}

// explainAppendError adds a warning that the records may have been appended, unless err rules that
// out.
func explainAppendError(err error, records int) error {
	if provesNoEffect(err) {
		return err
	}
	return fmt.Errorf(`the %d records of this request may have been appended: %w; check with "evtlog replay" before you retry`, records, err)
}

// provesNoEffect reports whether err shows that the server rejected a request or never received it.
func provesNoEffect(err error) bool {
	if e, ok := errors.AsType[*statusError](err); ok {
		return e.status < http.StatusInternalServerError || e.status == http.StatusServiceUnavailable
	}
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "dial"
}

// pageTimeout limits one read. It must exceed the server's long-poll timeout.
const pageTimeout = time.Minute

// End returns the current end of the stream. Records appended later have higher IDs.
func (s *Stream) End(ctx context.Context) (evtid.ID, error) {
	_, end, err := s.readPage(ctx, url.Values{"offset": {"now"}}) // not HEAD, whose response has no error text
	return end, err
}

// Read returns the records of w.
func (s *Stream) Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	if w.Reverse {
		return s.readReverse(ctx, w)
	}
	return func(yield func(evtlog.Record, error) bool) {
		end, err := s.End(ctx)
		end = evtid.Earlier(end, cmp.Or(w.To, end))
		var page runtime.Page
		for after, n := w.After, 0; err == nil && after.Less(end) && !page.UpToDate; {
			page, after, err = s.readPage(ctx, url.Values{"offset": {formatOffset(after)}, "to": {end.String()}})
			for _, r := range page.Records {
				n++
				if !yield(r, nil) || n == w.Limit {
					return
				}
			}
		}
		if err != nil {
			yield(evtlog.Record{}, err)
		}
	}
}

func (s *Stream) readReverse(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		for rest, n := w, 0; ; {
			var page []operation.Record
			_, err := s.client.Run(ctx, operation.ReadPage{Stream: s.name, Key: operation.Key(s.key), Window: rest}, &page)
			for _, r := range page {
				n++
				if !yield(evtlog.Record{ID: r.ID, Fields: r.Fields}, nil) || n == w.Limit {
					return
				}
				rest.To = r.ID.Prev()
			}
			if err != nil {
				yield(evtlog.Record{}, err)
				return
			}
			if len(page) == 0 || !rest.After.Less(rest.To) {
				return
			}
		}
	}
}

// FollowPages yields the records after the given ID as they arrive, until ctx ends. Errors are
// yielded but do not end the iteration. It skips past removed records, and retries other errors
// after a second.
func (s *Stream) FollowPages(ctx context.Context, after evtid.ID) iter.Seq2[runtime.Page, error] {
	return func(yield func(runtime.Page, error) bool) {
		for {
			page, next, err := s.readPage(ctx, url.Values{"offset": {formatOffset(after)}, "live": {"long-poll"}})
			if ctx.Err() != nil || !yield(page, err) {
				return
			}
			if gap, ok := errors.AsType[*statusError](err); ok && gap.status == http.StatusGone {
				next, err = gap.nextOffset()
			}
			if err == nil {
				after = next
				continue
			}
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	}
}

func (s *Stream) readPage(ctx context.Context, query url.Values) (page runtime.Page, next evtid.ID, err error) {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	r, err := s.call(ctx, request{method: http.MethodGet, query: query})
	if err != nil {
		return page, next, err
	}
	next, err = r.nextOffset()
	if err != nil {
		return page, next, err
	}
	if len(r.body) > 0 {
		page.Records, err = recordjson.ParsePage(r.body)
	}
	page.UpToDate = r.header.Get("Stream-Up-To-Date") != ""
	return page, next, err
}

// Run executes op on the server and decodes the response into result. If the operation fails,
// result may still hold a partial result. Progress messages are passed to [tier.Progress].
func (c *Client) Run(ctx context.Context, op operation.Request, result any) (warnings []string, err error) {
	body, err := json.Marshal(op)
	if err != nil {
		return nil, err
	}
	path, query := strings.TrimPrefix(operation.Path, "/"), url.Values{"name": {operation.Name(op)}}
	res, err := c.do(ctx, request{method: http.MethodPost, path: path, query: query, body: body})
	if err != nil {
		return nil, explainOperationError(op, err)
	}
	defer res.Body.Close()
	outcome, err := readOutcome(ctx, json.NewDecoder(res.Body))
	if err != nil {
		return nil, explainOperationError(op, fmt.Errorf("cannot read the response from %s: %w", c.name, err))
	}
	if err := json.Unmarshal(outcome.Result, result); err != nil {
		return nil, explainOperationError(op, fmt.Errorf("cannot decode the result from %s: %w; use the same evtlog version as the server", c.name, err))
	}
	if outcome.Error != "" {
		return outcome.Warnings, &exitcode.Error{Code: outcome.Code, Err: errors.New(outcome.Error)}
	}
	return outcome.Warnings, nil
}

func readOutcome(ctx context.Context, lines *json.Decoder) (*operation.Outcome, error) {
	for {
		var line operation.Reply
		if err := lines.Decode(&line); err != nil {
			return nil, err
		}
		if line.Outcome != nil {
			return line.Outcome, nil
		}
		tier.Progress(ctx, line.Progress)
	}
}

// explainOperationError adds a warning to the error of a change that the server may have begun.
func explainOperationError(op operation.Request, err error) error {
	if op.Needs() == operation.Read || provesNoEffect(err) {
		return err
	}
	return fmt.Errorf("the change may have been made, in whole or in part: %w; check the result, or run the command again", err)
}
