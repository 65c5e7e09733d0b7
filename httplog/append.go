package httplog

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/runtime"
)

// appendTimeout limits one atomic append, and separately the wait for the archive.
const appendTimeout = 30 * time.Second

// appendRequest holds the parsed headers and parameters of a POST or PUT.
type appendRequest struct {
	r      *http.Request
	stream *runtime.Stream
	// log is the target of the append: the key named in the query, or else the whole stream.
	log            runtime.Log
	precondition   evtlog.Precondition
	waitForArchive bool
	scope          idempotencyScope
}

// idempotencyScope is a namespace for idempotency keys, as returned by [Options.IdempotencyScope].
type idempotencyScope string

// qualify prefixes an idempotency key with the scope. A client cannot forge the
// prefix, because headers cannot contain the control character that starts it.
func (s idempotencyScope) qualify(name string) string {
	if s == "" || name == "" {
		return name
	}
	return "\x01" + strconv.Quote(string(s)) + name
}

// appendResult describes the parts of a request that have been appended so far. See splitBatch.
type appendResult struct {
	// lastIDs holds the ID of the last record of each part.
	lastIDs []evtlog.ID
	// records counts the records of all parts. newRecords excludes those that an earlier attempt of
	// the same request had already appended.
	records, newRecords int
}

func (a appendResult) last() evtlog.ID { return a.lastIDs[len(a.lastIDs)-1] }

// serveWrite serves POST and PUT. It validates the content type and rejects unsupported headers
// before opening the stream, so that such a request does not create a stream.
func (h *Handler) serveWrite(w http.ResponseWriter, r *http.Request, name evtlog.StreamName, query url.Values) error {
	if err := checkHeaders(r.Header); err != nil {
		return err
	}
	format, err := parseFormat(r.Header, query)
	if err != nil {
		return err
	}
	stream, created, err := h.openStream(r, name)
	if err != nil {
		return err
	}
	q, err := h.parseAppend(r, query, stream)
	if err != nil {
		return err
	}
	memory := reservation{budget: &h.requestBudget}
	defer memory.release()
	batch, err := h.readRecords(w, r, format, &memory)
	if err != nil {
		return err
	}
	if r.Method == http.MethodPut {
		return h.servePut(w, q, batch, created)
	}
	return h.servePost(w, q, batch)
}

// servePost appends the batch and replies with 204 and the ID of the last record.
func (h *Handler) servePost(w http.ResponseWriter, q *appendRequest, batch [][]evtlog.Field) error {
	if len(batch) == 0 {
		return errNoEvent
	}
	done, err := h.appendBatch(q, batch)
	if err != nil {
		return err
	}
	w.Header().Set("Stream-Next-Offset", done.last().String())
	if done.newRecords == 0 {
		w.Header().Set("Idempotent-Replayed", "true")
	}
	if err := h.waitArchived(q, done); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

var errNoEvent = badRequest("the request body contains no events; send a JSON value, or [[]] to append an empty array as an event")

func (h *Handler) parseAppend(r *http.Request, query url.Values, stream *runtime.Stream) (q *appendRequest, err error) {
	q = &appendRequest{r: r, stream: stream}
	if h.opts.IdempotencyScope != nil {
		q.scope = idempotencyScope(h.opts.IdempotencyScope(r))
	}
	q.log, err = selectLog(stream, query)
	if err != nil {
		return nil, err
	}
	q.precondition, err = parsePrecondition(r.Header, query)
	if err != nil {
		return nil, err
	}
	q.waitForArchive, err = parseWait(stream, query)
	if err != nil {
		return nil, err
	}
	force, err := parseForce(query)
	if err != nil {
		return nil, err
	}
	if force {
		q.r = r.WithContext(runtime.ForceAppend(r.Context()))
	}
	return q, nil
}

// parsePrecondition parses the Idempotency-Key header and the if-last parameter.
func parsePrecondition(head http.Header, query url.Values) (precondition evtlog.Precondition, err error) {
	precondition.IdempotencyKey, err = singleValue("Idempotency-Key", head.Values("Idempotency-Key"))
	if err != nil {
		return precondition, err
	}
	text, err := singleValue("if-last", query["if-last"])
	if err != nil {
		return precondition, err
	}
	if text == "" {
		return precondition, nil
	}
	last, err := parseOffset(text)
	isID := err == nil && !last.end
	if !isID {
		return precondition, badRequest("invalid if-last %.40q: must be the ID of the last record, or -1 to require that no record exists", text)
	}
	precondition.IfLast = &last.after
	return precondition, nil
}

// parseWait reports whether the reply has to wait for the archive.
func parseWait(stream *runtime.Stream, query url.Values) (bool, error) {
	switch value, err := singleValue("wait", query["wait"]); {
	case err != nil:
		return false, err
	case value == "":
		return false, nil
	case value != "archive":
		return false, badRequest(`invalid wait %.40q: must be "archive"`, value)
	case stream.Admin().Archive() == nil:
		return false, badRequest("cannot use wait=archive: stream %s has no archive; configure an archive, or omit the parameter", stream.Name())
	}
	return true, nil
}

// parseForce reports whether the request may append to a stream that belongs to entities.
func parseForce(query url.Values) (bool, error) {
	value, err := singleValue("force", query["force"])
	if err != nil {
		return false, err
	}
	if value != "" && value != "true" {
		return false, badRequest(`invalid force %.40q: must be "true"`, value)
	}
	return value == "true", nil
}

// unsupportedHeaders lists the headers that would be unsafe to ignore, by canonical name, with the
// advice to give to the client.
var unsupportedHeaders = map[string]string{
	"If-Last":                "use the if-last query parameter",
	"If-Match":               "use the if-last query parameter",
	"Stream-Seq":             "use the if-last query parameter",
	"Producer-Id":            "send an Idempotency-Key header to deduplicate retries",
	"Producer-Epoch":         "send an Idempotency-Key header to deduplicate retries",
	"Producer-Seq":           "send an Idempotency-Key header to deduplicate retries",
	"Stream-Closed":          "append a final event instead of closing the stream",
	"Stream-Ttl":             "set expire in the server's configuration",
	"Stream-Expires-At":      "set expire in the server's configuration",
	"Stream-Forked-From":     "copy the records with ?records instead of forking the stream",
	"Stream-Fork-Offset":     "copy the records with ?records instead of forking the stream",
	"Stream-Fork-Sub-Offset": "copy the records with ?records instead of forking the stream",
}

// checkHeaders rejects unsupported headers. It uses status 400 although Durable Streams specifies
// 501, because the protocol's clients retry every 5xx response forever.
func checkHeaders(head http.Header) error {
	for name := range head {
		if advice, unsupported := unsupportedHeaders[name]; unsupported {
			return badRequest("header %s is not supported; %s", name, advice)
		}
	}
	return nil
}

// detachedContext returns a context that ends after appendTimeout but not when the client
// disconnects, because cancelling an append would leave its outcome uncertain.
func (q *appendRequest) detachedContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(q.r.Context()), appendTimeout)
}

// appendBatch appends the records in their order, in as few atomic appends as possible.
func (h *Handler) appendBatch(q *appendRequest, batch [][]evtlog.Field) (done appendResult, err error) {
	parts, err := splitBatch(batch, keyOf(q.log))
	if err != nil {
		return done, err
	}
	if len(parts) > 1 && q.precondition.IfLast != nil {
		return done, errNotAtomic
	}
	for i, part := range parts {
		id, duplicate, err := h.appendPart(q, parts, i)
		if err != nil {
			return done, h.partialAppendError(q, done, err)
		}
		done.lastIDs = append(done.lastIDs, id)
		done.records += len(part)
		if !duplicate {
			done.newRecords += len(part)
		}
	}
	return done, nil
}

// appendPart appends parts[i] atomically. duplicate is true if an earlier request already appended
// the part. A single record without a precondition uses a plain append, which avoids a Lua script.
func (h *Handler) appendPart(q *appendRequest, parts [][][]evtlog.Field, i int) (id evtlog.ID, duplicate bool, err error) {
	ctx, cancel := q.detachedContext()
	defer cancel()
	records, precondition := parts[i], q.precondition
	precondition.IdempotencyKey = q.scope.qualify(precondition.IdempotencyKey)
	var rest [][]evtlog.Field
	if i == 0 {
		// The idempotency check of the first part covers the whole request, so that a retry with
		// different records is rejected before anything is written.
		rest = slices.Concat(parts[1:]...)
	}
	switch {
	case len(records) == 1 && precondition == (evtlog.Precondition{}):
		id, err = q.log.Append(ctx, records[0]...)
		return id, false, err
	case i > 0 && precondition.IdempotencyKey != "":
		precondition.IdempotencyKey += "\x00" + strconv.Itoa(i) // cannot collide: headers contain no NUL
	}
	id, duplicate, err = runtime.Unstable{}.AppendPart(ctx, q.log, precondition, records, rest)
	if precondition != q.precondition && errors.Is(err, evtlog.ErrIdempotencyMismatch) { // report the key as the client sent it
		err = fmt.Errorf("%w: %.100q; use a new idempotency key", evtlog.ErrIdempotencyMismatch, q.precondition.IdempotencyKey)
	}
	return id, duplicate, err
}

// partialAppendError returns the error for a request whose next part failed with err. If earlier
// parts were written, the status must not suggest that nothing was. It is 504, which clients retry,
// only if the failure is the server's and a retry would be deduplicated. Otherwise it is 424.
func (h *Handler) partialAppendError(q *appendRequest, done appendResult, err error) error {
	if done.newRecords == 0 {
		return err
	}
	h.logFailure(q.r, err)
	progress := fmt.Sprintf("the first %d records were appended, up to %s", done.records, done.last())
	status, _ := statusOf(err)
	if q.precondition.IdempotencyKey != "" && status >= http.StatusInternalServerError {
		return &statusError{http.StatusGatewayTimeout, fmt.Errorf("%s, but appending the rest failed (%s); retry the request", progress, publicReason(err))}
	}
	return &statusError{http.StatusFailedDependency, fmt.Errorf("%s, and must not be sent again. Appending the rest failed: %s", progress, publicText(err))}
}

// waitArchived waits until the records are archived, if the request has wait=archive. It checks
// every part and not only the last, because Redis may have lost an earlier part.
func (h *Handler) waitArchived(q *appendRequest, done appendResult) error {
	if !q.waitForArchive {
		return nil
	}
	ctx, cancel := q.detachedContext()
	defer cancel()
	for _, id := range done.lastIDs {
		if err := q.log.WaitArchived(ctx, id); err != nil {
			h.logFailure(q.r, err)
			return &statusError{http.StatusGatewayTimeout, fmt.Errorf("record %s was appended, but the archive has not confirmed it (%s); retry only if the request has an Idempotency-Key", id, publicReason(err))}
		}
	}
	return nil
}

var errNotAtomic = &statusError{http.StatusRequestEntityTooLarge, fmt.Errorf(
	"batch too large: a conditional append is limited to %d records and %d bytes; split the batch", wire.MaxAtomicRecords, evtlog.MaxRecordBytes)}

// keyOf returns the key that log adds to its records, or "" if log is a whole stream.
func keyOf(log runtime.Log) string {
	if key, ok := log.(*runtime.Key); ok {
		return key.Name()
	}
	return ""
}

// splitBatch divides a batch into parts that each fit in one atomic append. Rejecting a large batch
// is not an option, because Durable Streams clients combine any number of appends into one request
// and cannot split it after a 413.
//
// splitBatch also validates every record, so that an invalid record is found before the first part
// is written.
func splitBatch(batch [][]evtlog.Field, key string) (parts [][][]evtlog.Field, err error) {
	start, bytes := 0, 0
	for i, fields := range batch {
		size, err := checkRecord(fields, key)
		if err != nil {
			return nil, fmt.Errorf("record %d of the request: %w", i+1, err)
		}
		if i-start == wire.MaxAtomicRecords || bytes+size > evtlog.MaxRecordBytes {
			parts = append(parts, batch[start:i])
			start = i
			bytes = 0
		}
		bytes += size
	}
	return append(parts, batch[start:]), nil
}

// checkRecord returns the size of a record including its key, or the error that appending the
// record would return.
func checkRecord(fields []evtlog.Field, key string) (size int, err error) {
	if err := evtlog.CheckFields(fields); err != nil {
		return 0, err
	}
	if err := checkFieldMemory(fields); err != nil {
		return 0, err
	}
	own, hasKey := evtlog.Record{Fields: fields}.Get(evtlog.KeyField)
	switch {
	case key == "" || own == key:
		return evtlog.Size(fields), nil
	case hasKey:
		return 0, badRequest("key %.40q does not match the key parameter %q; remove one of the two keys", own, key)
	}
	keyed := append(append(make([]evtlog.Field, 0, 8), evtlog.F(evtlog.KeyField, key)), fields...)
	return evtlog.Size(keyed), evtlog.CheckSize(keyed)
}

// putIdempotencyKey is the idempotency key for the records of a PUT. The NUL byte prevents a
// collision with any key that a client can send in a header.
const putIdempotencyKey = "\x00create"

// servePut replies with 201 if the request created the stream, and with 200 otherwise. The optional
// body contains the first records of the stream or key.
func (h *Handler) servePut(w http.ResponseWriter, q *appendRequest, batch [][]evtlog.Field, created bool) error {
	if q.precondition != (evtlog.Precondition{}) {
		return badRequest("PUT does not support Idempotency-Key or if-last; use POST")
	}
	if err := h.opts.Authorize(q.r, q.stream.Name(), Read); err != nil {
		return serveWriteOnlyPut(w, batch, err)
	}
	end, err := q.stream.Admin().End(q.r.Context())
	if err != nil {
		return err
	}
	if len(batch) > 0 {
		end, err = h.appendFirst(q, batch)
		if err != nil {
			return err
		}
	}
	w.Header().Set("Content-Type", jsonType)
	w.Header().Set("Stream-Next-Offset", formatOffset(end))
	if created {
		w.WriteHeader(http.StatusCreated)
	}
	return nil
}

// serveWriteOnlyPut serves a PUT from a client without read access. The reply reveals neither
// whether the stream existed nor where it ends. Records are rejected, because the outcome would
// show whether the stream or key is empty.
func serveWriteOnlyPut(w http.ResponseWriter, batch [][]evtlog.Field, denial error) error {
	if len(batch) > 0 {
		return authorizationError(fmt.Errorf("a PUT with records requires read access: %w; append the records with POST", denial))
	}
	w.Header().Set("Content-Type", jsonType)
	return nil
}

// appendFirst appends the records of a PUT, or fails with 409 if the log already contains other
// records. Durable Streams specifies ignoring the body in that case, which would lose data
// silently.
func (h *Handler) appendFirst(q *appendRequest, batch [][]evtlog.Field) (evtlog.ID, error) {
	q.precondition = evtlog.Precondition{IfLast: new(evtlog.ID), IdempotencyKey: putIdempotencyKey}
	done, err := h.appendBatch(q, batch)
	if errors.Is(err, evtlog.ErrConflict) || errors.Is(err, evtlog.ErrIdempotencyMismatch) {
		err = &statusError{http.StatusConflict, fmt.Errorf("nothing was appended: %s already contains records; append the records with POST", q.r.URL.Path)}
	}
	if err != nil {
		return evtlog.ID{}, err
	}
	return done.last(), h.waitArchived(q, done)
}
