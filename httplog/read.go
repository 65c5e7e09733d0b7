package httplog

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/runtime"
)

// readRequest holds the parameters and the progress of a GET or HEAD request.
type readRequest struct {
	w      http.ResponseWriter
	r      *http.Request
	stream *runtime.Stream
	// log is the log to read: the key named in the query, or else the whole stream.
	log runtime.Log
	// live is "long-poll", "sse", or "" for a read that does not wait.
	live   string
	encode encoder
	from   position
	// to is the inclusive upper bound of the read, or zero to read to the end of the log.
	to evtid.ID
	// limit is the maximum number of records in the response, or zero if the client set no limit.
	limit int
	// cursor is the Stream-Cursor of the reply.
	cursor string
	// upToDate is true if the last page reached the end of the log.
	upToDate bool
}

var (
	errDraining       = &statusError{http.StatusServiceUnavailable, errors.New("the server is stopping; retry the request")}
	errReadTimeout    = &statusError{http.StatusServiceUnavailable, errors.New("timed out reading the stream; retry later")}
	errTooManyReaders = &statusError{http.StatusServiceUnavailable, errors.New("too many live readers; retry later")}
)

func (h *Handler) parseRead(w http.ResponseWriter, r *http.Request, name evtlog.StreamName, query url.Values) (*readRequest, error) {
	stream, _, err := h.openStream(r, name)
	if err != nil {
		return nil, err
	}
	log, err := selectLog(stream, query)
	if err != nil {
		return nil, err
	}
	for _, parameter := range []string{"live", "from", "to"} {
		if _, err := singleValue(parameter, query[parameter]); err != nil {
			return nil, err
		}
	}
	if page := query.Get("page"); page != "" && page != "true" {
		return nil, badRequest(`invalid page %.40q: must be "true"; use offset to choose where a page starts`, page)
	}
	from, err := parseStart(query, r.Header.Get("Last-Event-ID"))
	if err != nil {
		return nil, err
	}
	limit, err := parseLimit(query)
	if err != nil {
		return nil, err
	}
	q := &readRequest{
		w: w, r: r, stream: stream, log: log, from: from, limit: limit,
		live: query.Get("live"), encode: recordjson.Append, cursor: nextCursor(time.Now(), query.Get("cursor")),
	}
	if q.live != "" {
		q.encode = h.jsonCache.append
	}
	return q, q.applyRange(query)
}

// serveRead serves GET and HEAD.
func (h *Handler) serveRead(q *readRequest) error {
	q.w.Header().Set("Content-Type", jsonType)
	if q.r.Method == http.MethodHead {
		last, err := headOffset(q.r.Context(), q.stream, q.log)
		if err != nil {
			return err
		}
		q.w.Header().Set("Stream-Next-Offset", formatOffset(last))
		return nil
	}
	if q.from.end {
		end, err := q.stream.Admin().End(q.r.Context())
		if err != nil {
			return err
		}
		q.from.after = end
	}
	if q.live == "" {
		return h.serveCatchUp(q)
	}
	release, err := h.acquireLiveSlot()
	if err != nil {
		return err
	}
	defer release()
	if q.live == "sse" {
		return h.serveEvents(q)
	}
	return h.serveLongPoll(q)
}

// headOffset returns the offset for a HEAD response. This is the ID of the newest existing record,
// which a client can pass as if-last.
func headOffset(ctx context.Context, stream *runtime.Stream, log runtime.Log) (evtid.ID, error) {
	if _, keyed := log.(*runtime.Key); keyed {
		return log.Last(ctx)
	}
	end, err := stream.Admin().End(ctx)
	if err != nil {
		return end, err
	}
	info, err := stream.Admin().Info(ctx)
	if err != nil {
		return end, err
	}
	if !info.Newest.Less(end) {
		return end, nil // Redis may have newer records, which readers must not see yet
	}
	last, err := log.Last(ctx)
	if errors.Is(err, evtlog.ErrUnreachable) && stream.Admin().Archive() == nil {
		return end, nil // the record is in an archive that this server lacks
	}
	return last, err
}

// parseStart returns the position at which a GET starts. Last-Event-ID takes precedence over the
// offset parameter, because a reconnecting EventSource reuses its original URL and sends its
// current offset in that header.
func parseStart(query url.Values, lastEventID string) (position, error) {
	live, offsets := query.Get("live"), query["offset"]
	switch live {
	case "", "long-poll", "sse":
	default:
		return position{}, badRequest(`invalid live %.40q: must be "long-poll" or "sse"`, live)
	}
	if lastEventID != "" && live == "sse" {
		return parseOffset(lastEventID)
	}
	switch {
	case len(offsets) > 1:
		return position{}, badRequest("offset must appear only once, but appears %d times", len(offsets))
	case len(offsets) == 1 && offsets[0] == "":
		return position{}, badRequest("offset must not be empty; use offset=-1 to read from the beginning")
	case len(offsets) == 1:
		return parseOffset(offsets[0])
	case live != "" && query.Get("from") == "":
		return position{}, badRequest("live=%s requires an offset; use offset=-1 for the beginning or offset=now for the end", live)
	}
	return position{}, nil
}

// acquireLiveSlot admits a live reader, unless the handler is draining or Options.MaxLive is
// reached.
func (h *Handler) acquireLiveSlot() (release func(), err error) {
	if h.draining.Err() != nil {
		return nil, errDraining
	}
	select {
	case h.liveReaders <- struct{}{}:
		return func() { <-h.liveReaders }, nil
	default:
		return nil, errTooManyReaders
	}
}

// serveCatchUp responds with existing records, without waiting for new ones.
func (h *Handler) serveCatchUp(q *readRequest) error {
	if q.from.end {
		return h.writePage(q, runtime.Page{UpToDate: true})
	}
	page, err := h.readPage(q)
	if err != nil {
		return err
	}
	page = h.responseBudget.fitPage(limitPage(truncatePage(page, q.to), q.limit), q.encode)
	if !page.UpToDate && wantsAllPages(q.r) {
		return h.serveAllPages(q, page)
	}
	next := nextOffset(q.from.after, page)
	// The records between two offsets can only change by erasure, which changes their count.
	// The tag includes UpToDate, because a 304 cannot remove Stream-Up-To-Date from a cached response.
	tag := fmt.Sprintf(`"%s:%s:%d:%t"`, formatOffset(q.from.after), formatOffset(next), len(page.Records), page.UpToDate)
	q.w.Header().Set("ETag", tag)
	// A cache may send a list, and a proxy that compresses puts W/ before the tag.
	if strings.Contains(q.r.Header.Get("If-None-Match"), tag) {
		q.setPageHeaders(page)
		q.w.WriteHeader(http.StatusNotModified)
		return nil
	}
	return h.writePage(q, page)
}

// readTimeout limits a read that does not wait for new records.
const readTimeout = 15 * time.Second

func (h *Handler) readPage(q *readRequest) (runtime.Page, error) {
	ctx, cancel := context.WithTimeout(q.r.Context(), readTimeout)
	defer cancel()
	release, err := h.reads.Acquire(ctx)
	if err != nil {
		return runtime.Page{}, err
	}
	defer release()
	if q.limit != 0 { // the client will probably not continue at the end of the page
		return runtime.ReadPage(ctx, q.log, q.from.after)
	}
	return runtime.Unstable{}.ReadPageAndAhead(ctx, q.log, q.from.after)
}

// serveLongPoll replies with the records after the offset as soon as there are some.
func (h *Handler) serveLongPoll(q *readRequest) error {
	q.w.Header().Set("Stream-Cursor", q.cursor)
	ctx, cancel := h.liveContext(q.r.Context(), h.opts.LongPollTimeout)
	defer cancel()
	page, err := h.nextLivePage(ctx, q)
	if err != nil {
		return err
	}
	if len(page.Records) == 0 {
		q.upToDate = true
		page, err = h.nextLivePage(ctx, q)
		if err != nil {
			return err
		}
	}
	if len(page.Records) > 0 {
		return h.writePage(q, page)
	}
	q.setPageHeaders(page)
	q.w.WriteHeader(http.StatusNoContent)
	return nil
}

// nextLivePage returns the next page for a live reader. If the reader is up to date, it waits for
// records and returns an empty page when ctx ends. Each call starts a new iterator, so that no
// read-ahead stays in memory while a slow client receives the page.
func (h *Handler) nextLivePage(ctx context.Context, q *readRequest) (runtime.Page, error) {
	if !q.upToDate {
		// This read does not wait for records, so it may finish even if the response is due to end.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(q.r.Context(), readTimeout)
		defer cancel()
		release, err := h.reads.Acquire(ctx)
		if err != nil {
			return runtime.Page{}, errReadTimeout
		}
		defer release()
	}
	for page, err := range runtime.FollowPages(ctx, q.log, q.from.after) {
		if err != nil {
			return page, err
		}
		if len(page.Records) > 0 || !q.upToDate {
			return h.responseBudget.fitPage(limitPage(page, q.limit), q.encode), nil
		}
	}
	if !q.upToDate {
		return runtime.Page{}, errReadTimeout
	}
	return runtime.Page{UpToDate: true}, q.r.Context().Err()
}

// liveContext returns a context that ends with ctx, after d, or when the handler is drained.
func (h *Handler) liveContext(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, d)
	stop := context.AfterFunc(h.draining, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// setPageHeaders sets the next offset and the caching headers. A page that ends before the end of
// the log changes only if records are removed, so clients may cache it. They may do so for
// [staleness.MaxAge] minus [staleness.ReadAheadAge], because the server may have read the page ahead.
func (q *readRequest) setPageHeaders(page runtime.Page) {
	head := q.w.Header()
	head.Set("Stream-Next-Offset", formatOffset(nextOffset(q.from.after, page)))
	if page.UpToDate {
		head.Set("Stream-Up-To-Date", "true")
	} else {
		head.Set("Cache-Control", fmt.Sprintf("private, max-age=%d", (staleness.MaxAge-staleness.ReadAheadAge)/time.Second))
		head.Add("Vary", "Authorization, Cookie")
	}
}

func (h *Handler) writePage(q *readRequest, page runtime.Page) error {
	body := q.encode.appendArray(h.buffers.get(replySize(page.Records)), page.Records)
	defer h.buffers.put(body)
	release, err := h.responseBudget.reserve(int64(len(body)))
	if err != nil {
		return err
	}
	defer release()
	q.setPageHeaders(page)
	// Without Content-Length, an HTTP/1.0 proxy cannot detect a truncated page.
	if head := q.w.Header(); head.Get("Content-Encoding") == "" { // set if middleware compresses the body
		head.Set("Content-Length", strconv.Itoa(len(body)))
	}
	_, _ = q.w.Write(body) // fails only if the client has disconnected
	return nil
}

// nextOffset returns the ID of the last record of page, or after if the page is empty.
func nextOffset(after evtid.ID, page runtime.Page) evtid.ID {
	if n := len(page.Records); n > 0 {
		return page.Records[n-1].ID
	}
	return after
}

// firstOffset represents the zero ID in responses. It is the offset of an empty stream.
const firstOffset = "EVT00000000000"

// position is where a read begins: after an ID, or at the end of the log.
type position struct {
	after evtid.ID
	end   bool
}

// parseOffset reads an offset as a client sends it: "-1" or nothing for the beginning,
// "now" for the end, or an ID.
func parseOffset(s string) (position, error) {
	switch s {
	case "", "-1", firstOffset:
		return position{}, nil
	case "now":
		return position{end: true}, nil
	}
	id, err := evtid.Parse(s)
	if err != nil {
		return position{}, badRequest("invalid offset %.40q; use -1, now, or the Stream-Next-Offset of an earlier response", s)
	}
	return position{after: id}, nil
}

func formatOffset(id evtid.ID) string {
	if id.IsZero() {
		return firstOffset
	}
	return id.String()
}

const cursorInterval = 20 * time.Second

var cursorEpoch = time.Date(2024, time.October, 9, 0, 0, 0, 0, time.UTC)

// nextCursor returns the Stream-Cursor for a live response. Clients copy the cursor into their next
// URL, which prevents a caching proxy from serving the same response forever. The cursor is the
// number of the current time interval, raised if necessary to exceed the cursor that the client
// sent.
func nextCursor(now time.Time, sent string) string {
	current := int64(now.Sub(cursorEpoch) / cursorInterval)
	if n, err := strconv.ParseInt(sent, 10, 64); err == nil && n >= current && n < 1<<53 {
		current = n + 1 + rand.Int64N(180)
	}
	return strconv.FormatInt(current, 10)
}

// applyRange applies the from and to parameters. from is ignored if the request has an offset other
// than the beginning, because a client fetches later pages by adding an offset to its original URL.
func (q *readRequest) applyRange(query url.Values) error {
	if query.Get("to") != "" && query.Get("live") != "" {
		return badRequest(`parameters "to" and "live" cannot be combined; omit one of them`)
	}
	// The + of a time zone arrives as a space unless the client has escaped it.
	get := func(name string) string { return strings.ReplaceAll(query.Get(name), " ", "+") }
	from := get("from")
	if q.from != (position{}) {
		from = ""
	}
	window, err := timearg.Window(from, get("to"), time.Now().UTC())
	if err != nil {
		return badRequest("%w", err)
	}
	q.to = window.To
	if window.After.IsZero() {
		return nil
	}
	end, err := q.stream.Admin().End(q.r.Context())
	if err != nil {
		return err
	}
	q.from.after = evtid.Earlier(window.After, end) // a later offset would be rejected as beyond the end
	return nil
}

// truncatePage removes the records with IDs above to, and marks a page that reaches to as up to
// date. A zero to means no limit.
func truncatePage(page runtime.Page, to evtid.ID) runtime.Page {
	n, found := slices.BinarySearchFunc(page.Records, to, func(r evtlog.Record, id evtid.ID) int { return r.ID.Compare(id) })
	if to.IsZero() || n == len(page.Records) {
		return page
	}
	if found {
		n++
	}
	return runtime.Page{Records: page.Records[:n], UpToDate: true}
}

// parseLimit returns the value of the limit parameter, or zero if the parameter is absent.
func parseLimit(query url.Values) (int, error) {
	if !query.Has("limit") {
		return 0, nil
	}
	text, err := singleValue("limit", query["limit"])
	if err != nil {
		return 0, err
	}
	limit, err := strconv.Atoi(text)
	isPositive := err == nil && limit > 0
	if !isPositive {
		return 0, badRequest("invalid limit %.40q: must be a positive integer", text)
	}
	if query.Get("live") == "sse" { // an EventSource would reconnect and read past the limit
		return 0, badRequest("limit cannot be combined with live=sse; use live=long-poll, or omit limit")
	}
	return limit, nil
}

// limitPage shortens page to at most limit records. A shortened page is not up to date, because the
// removed records follow it. A zero limit leaves the page unchanged.
func limitPage(page runtime.Page, limit int) runtime.Page {
	if limit == 0 || len(page.Records) <= limit {
		return page
	}
	return runtime.Page{Records: page.Records[:limit]}
}

// wantsAllPages reports whether a catch-up read must return all pages in one response.
//
// With live: false, the JavaScript client of Durable Streams treats the first response as the whole
// stream, even without Stream-Up-To-Date. Its requests cannot be told apart from other fetch calls,
// so every fetch with an offset receives all pages unless it sends the page or limit parameter.
func wantsAllPages(r *http.Request) bool {
	query, agent := r.URL.Query(), r.UserAgent()
	isFetch := r.Header.Get("Sec-Fetch-Mode") == "cors" || strings.HasPrefix(agent, "Bun/") || strings.HasPrefix(agent, "Deno/")
	return isFetch && query.Has("offset") && !query.Has("page") && !query.Has("limit")
}

// serveAllPages streams page and all later pages up to the current end of the log, holding one page
// in memory at a time. An error during the response aborts the connection, so that the client
// cannot mistake a partial result for a complete one.
func (h *Handler) serveAllPages(q *readRequest, page runtime.Page) error {
	end, err := q.stream.Admin().End(q.r.Context())
	if err != nil {
		return err
	}
	if q.to.IsZero() || end.Less(q.to) {
		q.to = end
	}
	q.w.Header().Set("Stream-Next-Offset", formatOffset(q.to))
	q.w.Header().Set("Stream-Up-To-Date", "true")
	if err := h.writePages(q, page); err != nil {
		h.logFailure(q.r, err)
		panic(http.ErrAbortHandler)
	}
	return nil
}

// writePages writes page and all later pages up to q.to as one JSON array.
func (h *Handler) writePages(q *readRequest, page runtime.Page) (err error) {
	opening := byte('[')
	for {
		page = h.responseBudget.fitPage(truncatePage(page, q.to), q.encode)
		if len(page.Records) > 0 {
			if err := h.writeElements(q, page, opening); err != nil {
				return err
			}
			opening = ','
		}
		if page.UpToDate {
			break
		}
		q.from.after = nextOffset(q.from.after, page)
		page, err = h.readPage(q)
		if err != nil {
			return err
		}
	}
	closing := "]"
	if opening == '[' {
		closing = "[]"
	}
	_, err = q.w.Write([]byte(closing))
	return err
}

// writeElements writes a bracket or a comma, and then the records of a page.
func (h *Handler) writeElements(q *readRequest, page runtime.Page, opening byte) error {
	array := q.encode.appendArray(h.buffers.get(replySize(page.Records)), page.Records)
	defer h.buffers.put(array)
	release, err := h.responseBudget.reserve(int64(len(array)))
	if err != nil {
		return err
	}
	defer release()
	array[0] = opening
	_, err = q.w.Write(array[:len(array)-1])
	return err
}
