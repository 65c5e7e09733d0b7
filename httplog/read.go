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
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

// readRequest is a GET or HEAD of a stream.
type readRequest struct {
	w      http.ResponseWriter
	r      *http.Request
	stream *runtime.Stream
	// log is the stream, or the key that the request names.
	log runtime.Log
	// live is "long-poll", "sse", or "" for a read that does not wait.
	live   string
	encode encoder
	from   position
	// to is the last id of a read that is not live, zero for the end of the log.
	to evtid.ID
	// cursor is the Stream-Cursor of the reply.
	cursor string
	// upToDate is true if the last page reached the end of the log.
	upToDate bool
}

var (
	errDraining = &rejection{http.StatusServiceUnavailable, errors.New("the server is stopping; repeat the request")}
	errSlow     = &rejection{http.StatusServiceUnavailable, errors.New("the stream could not be read in time; repeat the request later")}
	errFull     = &rejection{http.StatusServiceUnavailable, errors.New("too many live readers; repeat the request later")}
)

// parseRead reads the headers and parameters that say what to read.
func (h *Handler) parseRead(w http.ResponseWriter, r *http.Request, name evtlog.StreamName, query url.Values) (*readRequest, error) {
	stream, _, err := h.stream(r, name)
	if err != nil {
		return nil, err
	}
	log, err := selectKey(stream, query)
	if err != nil {
		return nil, err
	}
	for _, parameter := range []string{"live", "from", "to"} {
		if _, err := single(parameter, query[parameter]); err != nil {
			return nil, err
		}
	}
	if page := query.Get("page"); page != "" && page != "true" {
		return nil, badRequest("page=%.40s: write page=true, or leave it out; offset says where a page begins", page)
	}
	from, err := begin(query, r.Header.Get("Last-Event-ID"))
	if err != nil {
		return nil, err
	}
	q := &readRequest{
		w: w, r: r, stream: stream, log: log, from: from,
		live: query.Get("live"), encode: recordjson.Append, cursor: nextCursor(time.Now(), query.Get("cursor")),
	}
	if q.live != "" {
		q.encode = h.encoded.append
	}
	return q, q.narrow(query)
}

// read serves GET and HEAD.
func (h *Handler) read(q *readRequest) error {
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
		return h.catchUp(q)
	}
	leave, err := h.enter()
	if err != nil {
		return err
	}
	defer leave()
	if q.live == "sse" {
		return h.events(q)
	}
	return h.longPoll(q)
}

// headOffset returns the id for if-last: that of the newest record that exists.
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

// begin returns where a GET begins. An EventSource that reconnects repeats its first
// URL, and sends the offset that it has reached as Last-Event-ID.
func begin(query url.Values, lastEventID string) (position, error) {
	live, offsets := query.Get("live"), query["offset"]
	switch live {
	case "", "long-poll", "sse":
	default:
		return position{}, badRequest("live=%s: use long-poll or sse", live)
	}
	if lastEventID != "" && live == "sse" {
		return parseOffset(lastEventID)
	}
	switch {
	case len(offsets) > 1:
		return position{}, badRequest("there are %d offsets; send one", len(offsets))
	case len(offsets) == 1 && offsets[0] == "":
		return position{}, badRequest("the offset is empty; use -1 for the beginning")
	case len(offsets) == 1:
		return parseOffset(offsets[0])
	case live != "" && query.Get("from") == "":
		return position{}, badRequest("live=%s needs an offset; use offset=-1 for the beginning or offset=now for the end", live)
	}
	return position{}, nil
}

// enter counts a live reader, unless there are Options.MaxLive of them.
func (h *Handler) enter() (leave func(), err error) {
	if h.draining.Err() != nil {
		return nil, errDraining
	}
	select {
	case h.live <- struct{}{}:
		return func() { <-h.live }, nil
	default:
		return nil, errFull
	}
}

// catchUp replies with the records that are in the log now.
func (h *Handler) catchUp(q *readRequest) error {
	if q.from.end {
		return h.write(q, runtime.Page{UpToDate: true})
	}
	page, err := h.readPage(q)
	if err != nil {
		return err
	}
	page = h.sending.fit(through(page, q.to), q.encode)
	if !page.UpToDate && wantsWhole(q.r) {
		return h.writeWhole(q, page)
	}
	next := nextOffset(q.from.after, page)
	// An erasure changes only the number of records between two offsets.
	tag := fmt.Sprintf(`"%s:%s:%d"`, formatOffset(q.from.after), formatOffset(next), len(page.Records))
	q.w.Header().Set("ETag", tag)
	// A cache may send a list, and a proxy that compresses puts W/ before the tag.
	if strings.Contains(q.r.Header.Get("If-None-Match"), tag) {
		q.describe(page)
		q.w.WriteHeader(http.StatusNotModified)
		return nil
	}
	return h.write(q, page)
}

// readTimeout limits a read that does not wait for new records.
const readTimeout = 15 * time.Second

func (h *Handler) readPage(q *readRequest) (runtime.Page, error) {
	ctx, cancel := context.WithTimeout(q.r.Context(), readTimeout)
	defer cancel()
	leave, err := h.reads.Enter(ctx)
	if err != nil {
		return runtime.Page{}, err
	}
	defer leave()
	return runtime.ReadPage(ctx, q.log, q.from.after)
}

// longPoll replies with the records after the offset as soon as there are some.
func (h *Handler) longPoll(q *readRequest) error {
	q.w.Header().Set("Stream-Cursor", q.cursor)
	ctx, cancel := h.liveContext(q.r.Context(), h.opts.LongPoll)
	defer cancel()
	page, err := h.next(ctx, q)
	if err == nil && len(page.Records) == 0 {
		q.upToDate = true
		page, err = h.next(ctx, q)
	}
	if err != nil {
		return err
	}
	if len(page.Records) > 0 {
		return h.write(q, page)
	}
	q.describe(page)
	q.w.WriteHeader(http.StatusNoContent)
	return nil
}

// next returns the next page of a live reader. A reader that is up to date waits for records, and
// gets an empty page if ctx ends first. Each call starts a new follower, so that no records that
// were read ahead stay in memory while a slow client accepts the page.
func (h *Handler) next(ctx context.Context, q *readRequest) (runtime.Page, error) {
	if !q.upToDate {
		// This read does not wait for records, so it may finish even if the response is due to end.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(q.r.Context(), readTimeout)
		defer cancel()
		leave, err := h.reads.Enter(ctx)
		if err != nil {
			return runtime.Page{}, errSlow
		}
		defer leave()
	}
	for page, err := range runtime.FollowPages(ctx, q.log, q.from.after) {
		if err != nil || len(page.Records) > 0 || !q.upToDate {
			return h.sending.fit(page, q.encode), err
		}
	}
	if !q.upToDate {
		return runtime.Page{}, errSlow
	}
	return runtime.Page{UpToDate: true}, q.r.Context().Err()
}

// liveContext ends with the request, after d, or if the handler is drained.
func (h *Handler) liveContext(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, d)
	stop := context.AfterFunc(h.draining, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// describe sets the headers that say where a page ends. The client may keep a full page for as
// long as any other copy, because only the removal of records changes it.
func (q *readRequest) describe(page runtime.Page) {
	head := q.w.Header()
	head.Set("Stream-Next-Offset", formatOffset(nextOffset(q.from.after, page)))
	if page.UpToDate {
		head.Set("Stream-Up-To-Date", "true")
	} else {
		head.Set("Cache-Control", fmt.Sprintf("private, max-age=%d", staleness.MaxAge/time.Second))
		head.Add("Vary", "Authorization, Cookie")
	}
}

// write replies with a page.
func (h *Handler) write(q *readRequest, page runtime.Page) error {
	body := q.encode.array(h.buffers.get(replySize(page.Records)), page.Records)
	defer h.buffers.put(body)
	release, err := h.sending.reserve(int64(len(body)))
	if err != nil {
		return err
	}
	defer release()
	q.describe(page)
	// Without the length, a proxy that speaks HTTP/1.0 takes a page that was cut off for a whole one.
	if head := q.w.Header(); head.Get("Content-Encoding") == "" { // else middleware compresses
		head.Set("Content-Length", strconv.Itoa(len(body)))
	}
	_, _ = q.w.Write(body) // an error means that the client has gone
	return nil
}

// nextOffset returns the offset behind a page that begins after an id.
func nextOffset(after evtid.ID, page runtime.Page) evtid.ID {
	if n := len(page.Records); n > 0 {
		return page.Records[n-1].ID
	}
	return after
}

// firstOffset is the offset of an empty stream: the lowest id that can be written.
const firstOffset = "EVT00000000000"

// position is where a read begins: after an id, or at the end of the log.
type position struct {
	after evtid.ID
	end   bool
}

// parseOffset reads an offset as a client sends it: "-1" or nothing for the beginning,
// "now" for the end, or an id.
func parseOffset(s string) (position, error) {
	switch s {
	case "", "-1", firstOffset:
		return position{}, nil
	case "now":
		return position{end: true}, nil
	}
	id, err := evtid.Parse(s)
	if err != nil {
		return position{}, badRequest("offset %q: %w; use -1, now, or a Stream-Next-Offset of this stream", s, err)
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

// nextCursor returns the number of the current interval, and always a higher one than
// the client sent. So a proxy's cache does not repeat an old reply forever.
func nextCursor(now time.Time, sent string) string {
	current := int64(now.Sub(cursorEpoch) / cursorInterval)
	if n, err := strconv.ParseInt(sent, 10, 64); err == nil && n >= current && n < 1<<53 {
		current = n + 1 + rand.Int64N(180)
	}
	return strconv.FormatInt(current, 10)
}

// narrow applies the parameters from and to. from replaces only the beginning of the log,
// because a client that continues repeats its URL with the offset that it has reached.
func (q *readRequest) narrow(query url.Values) error {
	if query.Get("to") != "" && query.Get("live") != "" {
		return badRequest("a live read has no end; leave out to or live")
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

// through cuts a page after the id to, unless that is zero. A page that reaches to is up to date.
func through(page runtime.Page, to evtid.ID) runtime.Page {
	n, found := slices.BinarySearchFunc(page.Records, to, func(r evtlog.Record, id evtid.ID) int { return r.ID.Compare(id) })
	if to.IsZero() || n == len(page.Records) {
		return page
	}
	if found {
		n++
	}
	return runtime.Page{Records: page.Records[:n], UpToDate: true}
}

// With live: false, the JavaScript client of the protocol takes the first reply for the whole stream,
// even if Stream-Up-To-Date is absent. Its request differs in nothing from another fetch. So every fetch
// with an offset gets all records in one reply, unless it asks for a page.

// wantsWhole reports whether a read that is not live gets all its pages in one reply.
func wantsWhole(r *http.Request) bool {
	query, agent := r.URL.Query(), r.UserAgent()
	isFetch := r.Header.Get("Sec-Fetch-Mode") == "cors" || strings.HasPrefix(agent, "Bun/") || strings.HasPrefix(agent, "Deno/")
	return isFetch && query.Has("offset") && !query.Has("page")
}

// writeWhole replies with a first page and all later ones, up to the present end of the log. It holds one
// page at a time. A later error breaks the connection, so that no client takes a part for the whole.
func (h *Handler) writeWhole(q *readRequest, page runtime.Page) error {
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

// writePages writes one JSON array.
func (h *Handler) writePages(q *readRequest, page runtime.Page) (err error) {
	opening := byte('[')
	for {
		page = h.sending.fit(through(page, q.to), q.encode)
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
	array := q.encode.array(h.buffers.get(replySize(page.Records)), page.Records)
	defer h.buffers.put(array)
	release, err := h.sending.reserve(int64(len(array)))
	if err != nil {
		return err
	}
	defer release()
	array[0] = opening
	_, err = q.w.Write(array[:len(array)-1])
	return err
}

const (
	// heartbeat is the longest silence in a response. Proxies and mobile networks close
	// connections that are idle for 30 s or more.
	heartbeat = 15 * time.Second
	// quickReconnect is the client's pause after a response that ended as planned.
	quickReconnect = 100 * time.Millisecond
	// After a write, a reader of server-sent events pauses for gatherPerReader times the number of
	// live readers, up to maxGather.
	gatherPerReader = 100 * time.Microsecond
	maxGather       = 10 * time.Millisecond
)

// events replies with server-sent events: "data" with the records, then "control" with the
// offset behind them. The response ends after Options.EventStream, at an error, or if the handler
// is drained. The client then reconnects, and gets the status of an error that lasts.
func (h *Handler) events(q *readRequest) error {
	ctx, cancel := h.liveContext(q.r.Context(), h.opts.EventStream)
	defer cancel()
	page, err := h.nextEvents(ctx, q)
	if err != nil {
		return err
	}
	out := httpio.StartEvents(q.w)
	end, _ := ctx.Deadline()
	for err == nil {
		hasRecords := len(page.Records) > 0
		sent := h.sendEvents(q, out, page)
		if !sent || h.draining.Err() != nil {
			return nil
		}
		if time.Now().After(end) || out.Buffered && hasRecords {
			out.ReconnectIn(quickReconnect)
			return nil
		}
		if hasRecords && page.UpToDate {
			h.gather(ctx)
		}
		page, err = h.nextEvents(ctx, q)
	}
	return nil
}

// gather pauses, so that the next write has several records. A write for each record and reader would use
// up the CPU, and delay appends and readers by more than this pause. A record after a quiet time is not delayed.
func (h *Handler) gather(ctx context.Context) {
	pause := min(time.Duration(len(h.live))*gatherPerReader, maxGather)
	sleep(ctx, pause) // the next read checks ctx
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// nextEvents is next, limited to the time until a heartbeat is due.
func (h *Handler) nextEvents(ctx context.Context, q *readRequest) (runtime.Page, error) {
	ctx, cancel := context.WithTimeout(ctx, heartbeat)
	defer cancel()
	return h.next(ctx, q)
}

// sendEvents sends a page, or a comment if the page has nothing new. It reports whether it could.
func (h *Handler) sendEvents(q *readRequest, out *httpio.Events, page runtime.Page) bool {
	if len(page.Records) == 0 && q.upToDate {
		return out.Send([]byte(": waiting\n"))
	}
	q.upToDate = page.UpToDate
	lines := q.appendEvents(h.buffers.get(replySize(page.Records)), page)
	defer h.buffers.put(lines)
	release, err := h.sending.reserve(int64(len(lines)))
	if err != nil {
		h.logFailure(q.r, err)
		return false
	}
	defer release()
	return out.Send(lines)
}

// fromEventSource reports whether a request looks like that of a browser's EventSource.
func fromEventSource(r *http.Request) bool {
	return r.Method == http.MethodGet && r.URL.Query().Get("live") == "sse" && strings.Contains(r.Header.Get("Accept"), "text/event-stream")
}

// appendEvents appends the events for a page. Each has the offset as its id, which an
// EventSource sends back when it reconnects.
func (q *readRequest) appendEvents(dst []byte, page runtime.Page) []byte {
	q.from.after = nextOffset(q.from.after, page)
	next := formatOffset(q.from.after)
	if len(page.Records) > 0 {
		dst = append(dst, "event: data\ndata:"...)
		dst = q.encode.array(dst, page.Records)
		dst = append(dst, "\nid:"...)
		dst = append(dst, next...)
		dst = append(dst, "\n\n"...)
	}
	dst = append(dst, "event: control\ndata:{\"streamNextOffset\":\""...)
	dst = append(dst, next...)
	dst = append(dst, `","streamCursor":"`...)
	dst = append(dst, q.cursor...)
	dst = append(dst, '"')
	if page.UpToDate {
		dst = append(dst, `,"upToDate":true`...)
	}
	dst = append(dst, "}\nid:"...)
	dst = append(dst, next...)
	return append(dst, "\n\n"...)
}
