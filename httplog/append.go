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

// appendTimeout is how long an atomic append may take before its outcome is called uncertain.
const appendTimeout = 30 * time.Second

// appendRequest is a POST, or the body of a PUT.
type appendRequest struct {
	r      *http.Request
	stream *runtime.Stream
	// log is the stream, or the key that the request names.
	log   runtime.Log
	guard evtlog.Precondition
	// producer is nil if the request has no headers of an idempotent producer.
	producer *producerBatch
	wait     bool
	scope    scope
}

// scope is a result of [Options.IdempotencyScope].
type scope string

// qualify returns an idempotency key or the name of a producer within the scope. A client cannot forge the
// result, because no header contains a control character.
func (s scope) qualify(name string) string {
	if s == "" || name == "" {
		return name
	}
	return "\x01" + strconv.Quote(string(s)) + name
}

// appended is the result of an appendRequest.
type appended struct {
	// ids has the last id of each part.
	ids []evtlog.ID
	// records counts the records of all parts. written counts those that no earlier request has appended.
	records, written int
}

func (a appended) last() evtlog.ID { return a.ids[len(a.ids)-1] }

// change serves POST and PUT. A request whose type or headers are not served creates no stream.
func (h *Handler) change(w http.ResponseWriter, r *http.Request, name evtlog.StreamName, query url.Values) error {
	if err := checkHeaders(r.Header); err != nil {
		return err
	}
	format, err := parseFormat(r.Header, query)
	if err != nil {
		return err
	}
	stream, created, err := h.stream(r, name)
	if err != nil {
		return err
	}
	q, err := h.parseAppend(r, query, stream)
	if err != nil {
		return err
	}
	memory := reservation{budget: &h.receiving}
	defer memory.release()
	batch, err := h.readRecords(w, r, format, &memory)
	if err != nil {
		return err
	}
	if r.Method == http.MethodPut {
		return h.create(w, q, batch, created)
	}
	return h.append(w, q, batch)
}

// append serves POST: 204 with the offset behind the records, or 200 for the new batch of a producer.
func (h *Handler) append(w http.ResponseWriter, q *appendRequest, batch [][]evtlog.Field) error {
	if len(batch) == 0 {
		return errNoEvent
	}
	done, err := h.appendBatch(q, batch)
	if err != nil {
		return err
	}
	w.Header().Set("Stream-Next-Offset", done.last().String())
	if done.written == 0 {
		w.Header().Set("Idempotent-Replayed", "true")
	}
	if err := h.waitArchived(q, done); err != nil {
		return err
	}
	if q.producer != nil {
		return q.producer.reply(w, q.r, done)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

var errNoEvent = badRequest("the body is empty, or an empty array; send a JSON value, or [[]] if an empty array is the event")

// parseAppend reads the headers and parameters that say how to append.
func (h *Handler) parseAppend(r *http.Request, query url.Values, stream *runtime.Stream) (q *appendRequest, err error) {
	q = &appendRequest{r: r, stream: stream}
	if h.opts.IdempotencyScope != nil {
		q.scope = scope(h.opts.IdempotencyScope(r))
	}
	q.log, err = selectKey(stream, query)
	if err != nil {
		return nil, err
	}
	q.guard, err = parseGuard(r.Header, query)
	if err != nil {
		return nil, err
	}
	q.wait, err = parseWait(stream, query)
	if err != nil {
		return nil, err
	}
	q.producer, err = parseProducer(r, q.log, q.scope)
	if err != nil {
		return nil, err
	}
	if q.producer != nil && q.guard != (evtlog.Precondition{}) {
		return nil, badRequest("a producer's numbers already guard its batches; send it without Idempotency-Key and if-last")
	}
	return q, nil
}

// parseGuard reads the header Idempotency-Key and the parameter if-last.
func parseGuard(head http.Header, query url.Values) (guard evtlog.Precondition, err error) {
	guard.IdempotencyKey, err = single("Idempotency-Key", head.Values("Idempotency-Key"))
	if err != nil {
		return guard, err
	}
	text, err := single("if-last", query["if-last"])
	if text == "" {
		return guard, err
	}
	last, err := parseOffset(text)
	if err != nil || last.end {
		return guard, badRequest("if-last=%.40s: send the id of the last record, or -1 if there must be no record", text)
	}
	guard.IfLast = &last.after
	return guard, nil
}

// parseWait reports whether the reply has to wait for the archive.
func parseWait(stream *runtime.Stream, query url.Values) (bool, error) {
	switch value, err := single("wait", query["wait"]); {
	case value == "":
		return false, err
	case value != "archive":
		return false, badRequest("wait=%.40s: write wait=archive, or leave it out", value)
	case stream.Admin().Archive() == nil:
		return false, badRequest("wait=archive: %s has no archive; configure one, or leave it out", stream.Name())
	}
	return true, nil
}

// unservedHeaders has advice for each header that this server would otherwise ignore. The names are canonical.
var unservedHeaders = map[string]string{
	"If-Last":                "send the parameter if-last",
	"If-Match":               "send the parameter if-last",
	"Stream-Seq":             "send the parameter if-last, or use an idempotent producer",
	"Stream-Closed":          "streams cannot be closed, so append a last event instead",
	"Stream-Ttl":             "set expire in the server's configuration",
	"Stream-Expires-At":      "set expire in the server's configuration",
	"Stream-Forked-From":     "streams cannot be forked, so copy the records with ?records",
	"Stream-Fork-Offset":     "streams cannot be forked, so copy the records with ?records",
	"Stream-Fork-Sub-Offset": "streams cannot be forked, so copy the records with ?records",
}

// checkHeaders rejects with 400, not with the protocol's 501: its clients repeat every 5xx forever.
func checkHeaders(head http.Header) error {
	for name := range head {
		if advice, unserved := unservedHeaders[name]; unserved {
			return badRequest("the header %s is not supported; %s", name, advice)
		}
	}
	return nil
}

// context returns the context of one step. A client that goes away does not make the outcome uncertain.
func (q *appendRequest) context() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(q.r.Context()), appendTimeout)
}

// appendBatch appends the records in their order, in as few atomic appends as possible.
func (h *Handler) appendBatch(q *appendRequest, batch [][]evtlog.Field) (done appended, err error) {
	parts, err := split(batch, keyOf(q.log))
	if err != nil {
		return done, err
	}
	if len(parts) > 1 && q.guard.IfLast != nil {
		return done, errNotAtomic
	}
	for i, part := range parts {
		id, repeated, err := h.appendPart(q, parts, i)
		if err != nil && !errors.Is(err, evtlog.ErrNotReplicated) {
			return done, h.explainPartial(q, done, err)
		}
		done.ids = append(done.ids, id)
		done.records += len(part)
		if !repeated {
			done.written += len(part)
		}
	}
	return done, nil
}

// appendPart appends all records of parts[i] or none. One record without a guard needs no script.
func (h *Handler) appendPart(q *appendRequest, parts [][][]evtlog.Field, i int) (id evtlog.ID, repeated bool, err error) {
	ctx, cancel := q.context()
	defer cancel()
	records, guard := parts[i], q.guard
	guard.IdempotencyKey = q.scope.qualify(guard.IdempotencyKey)
	var rest [][]evtlog.Field
	if i == 0 { // the first part stands for the whole request, so a mismatch is found before any write
		rest = slices.Concat(parts[1:]...)
	}
	switch {
	case q.producer != nil:
		return q.producer.append(ctx, &h.deferred, q.producer.part(i, len(parts)), records, rest)
	case len(records) == 1 && guard == (evtlog.Precondition{}):
		id, err = q.log.Append(ctx, records[0]...)
		return id, false, err
	case i > 0 && guard.IdempotencyKey != "":
		guard.IdempotencyKey += "\x00" + strconv.Itoa(i) // no header has a NUL
	}
	id, repeated, err = runtime.ProducerLog(q.log).AppendConditional(ctx, guard, records, rest)
	if guard != q.guard && errors.Is(err, evtlog.ErrIdempotencyMismatch) { // name the key as the client has sent it
		err = fmt.Errorf("%w: the key is %.100q; use a new key", evtlog.ErrIdempotencyMismatch, q.guard.IdempotencyKey)
	}
	return id, repeated, err
}

// explainPartial returns the error of a request whose earlier parts may be in the log. Its status
// neither says that nothing was written, nor makes a client append those parts again.
func (h *Handler) explainPartial(q *appendRequest, done appended, err error) error {
	if done.written == 0 {
		return err
	}
	h.logFailure(q.r, err)
	progress := fmt.Sprintf("the first %d records were appended, up to %s", done.records, done.last())
	status, _ := statusOf(err)
	if idempotent := q.producer != nil || q.guard.IdempotencyKey != ""; idempotent && status >= http.StatusInternalServerError {
		return &rejection{http.StatusGatewayTimeout, fmt.Errorf("%s, and the others have failed (%s); repeat the request", progress, publicReason(err))}
	}
	return &rejection{http.StatusFailedDependency, fmt.Errorf("%s, so do not repeat the whole request. For the others: %s", progress, publicText(err))}
}

// waitArchived waits for each part if the request asks for that: Redis may have lost an earlier one.
func (h *Handler) waitArchived(q *appendRequest, done appended) error {
	if !q.wait {
		return nil
	}
	ctx, cancel := q.context()
	defer cancel()
	for _, id := range done.ids {
		if err := q.log.WaitArchived(ctx, id); err != nil {
			h.logFailure(q.r, err)
			return &rejection{http.StatusGatewayTimeout, fmt.Errorf("%s was appended, but the archive has not confirmed it (%s); repeat the request only if it has an Idempotency-Key", id, publicReason(err))}
		}
	}
	return nil
}

// The clients of the protocol join any number of appends into one request, and cannot split it after
// a 413. So a batch beyond the limits of an atomic append is appended in parts.

var errNotAtomic = &rejection{http.StatusRequestEntityTooLarge, fmt.Errorf(
	"a conditional append takes up to %d records of %d bytes together; send it in parts", wire.MaxAtomicRecords, evtlog.MaxRecordBytes)}

// keyOf returns the key that a log adds to its records, "" for a stream.
func keyOf(log runtime.Log) string {
	if key, ok := log.(*runtime.Key); ok {
		return key.Name()
	}
	return ""
}

// split cuts a batch into atomic appends. It checks each record, so that a wrong one is not found
// after a part was written.
func split(batch [][]evtlog.Field, key string) (parts [][][]evtlog.Field, err error) {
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

// checkRecord returns the size of a record with its key, or the error that its append would return.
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
		return 0, badRequest("it has the key %.40q in an append to the key %q; remove it, or append to the stream", own, key)
	}
	keyed := append(append(make([]evtlog.Field, 0, 8), evtlog.F(evtlog.KeyField, key)), fields...)
	return evtlog.Size(keyed), evtlog.CheckSize(keyed)
}

// createKey is the idempotency key of the records in a PUT. No header can have it, because it has a NUL.
const createKey = "\x00create"

// create serves PUT: 201 if the request has created the stream, and otherwise 200. A body has the first records.
func (h *Handler) create(w http.ResponseWriter, q *appendRequest, batch [][]evtlog.Field, created bool) error {
	if q.producer != nil || q.guard != (evtlog.Precondition{}) {
		return badRequest("a PUT is idempotent as it is; send Idempotency-Key, if-last and the headers of a producer with a POST")
	}
	if err := h.opts.Authorize(q.r, q.stream.Name(), Read); err != nil {
		return createWithoutReading(w, batch, err)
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

// createWithoutReading serves the PUT of a client that may not read. The reply reveals neither whether the stream
// existed nor where it ends. Records are rejected, because the outcome would show whether the stream or key is empty.
func createWithoutReading(w http.ResponseWriter, batch [][]evtlog.Field, denial error) error {
	if len(batch) > 0 {
		return denied(fmt.Errorf("a PUT with records needs the right to read: %w; send the records with a POST", denial))
	}
	w.Header().Set("Content-Type", jsonType)
	return nil
}

// appendFirst appends the records of a PUT if the log has no other ones. The protocol would ignore them.
func (h *Handler) appendFirst(q *appendRequest, batch [][]evtlog.Field) (evtlog.ID, error) {
	q.guard = evtlog.Precondition{IfLast: new(evtlog.ID), IdempotencyKey: createKey}
	done, err := h.appendBatch(q, batch)
	if errors.Is(err, evtlog.ErrConflict) || errors.Is(err, evtlog.ErrIdempotencyMismatch) {
		err = &rejection{http.StatusConflict, fmt.Errorf("nothing was appended, because %s already has records; send the body with a POST", q.r.URL.Path)}
	}
	if err != nil {
		return evtlog.ID{}, err
	}
	return done.last(), h.waitArchived(q, done)
}
