package httplog

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// heartbeatInterval is the longest time that an event stream stays silent. Proxies and mobile
	// networks close connections that are idle for 30 seconds or more.
	heartbeatInterval = 15 * time.Second
	// quickReconnectDelay is how long a client waits to reconnect after an event stream ends
	// normally.
	quickReconnectDelay = 100 * time.Millisecond
	// After sending records, an event stream sleeps for lingerPerReader times the number of live
	// readers, up to maxLinger. See Handler.linger.
	lingerPerReader = 100 * time.Microsecond
	maxLinger       = 10 * time.Millisecond
)

// serveEvents streams records as server-sent events. Each page becomes a "data" event with the
// records and a "control" event with the next offset. The response ends after
// Options.EventStreamTimeout, on an error, or when the handler is drained. If an error persists,
// the client sees it on reconnecting.
func (h *Handler) serveEvents(q *readRequest) error {
	ctx, cancel := h.liveContext(q.r.Context(), h.opts.EventStreamTimeout)
	defer cancel()
	page, err := h.nextLivePage(ctx, q)
	if err != nil {
		return err
	}
	out := httpio.StartEvents(q.w)
	for err == nil {
		more := h.sendPage(ctx, q, out, page)
		switch {
		case !more:
			return nil
		case q.upToDate:
			page, err = h.sendWhileUpToDate(ctx, q, out)
		default:
			page, err = h.nextLivePage(ctx, q)
		}
	}
	return nil
}

var errResponseEnded = errors.New("the event stream has ended")

// sendWhileUpToDate sends new records for as long as the client keeps up. It uses a single iterator,
// because a new iterator may have to verify its offset in the log.
//
// It returns a page that the caller must send: an empty page when a heartbeat is due, or the first
// page of a backlog. Returning ends the iterator, which frees the records that the iterator has already
// read, before a slow client receives that page.
func (h *Handler) sendWhileUpToDate(ctx context.Context, q *readRequest, out *httpio.Events) (runtime.Page, error) {
	untilHeartbeat, cancel := context.WithTimeout(ctx, heartbeatInterval)
	defer cancel()
	for page, err := range runtime.FollowPages(untilHeartbeat, q.log, q.from.after) {
		if err != nil {
			return page, err
		}
		if len(page.Records) == 0 {
			continue
		}
		page = h.responseBudget.fitPage(page, q.encode)
		if !page.UpToDate {
			return page, nil
		}
		more := h.sendPage(ctx, q, out, page)
		if !more {
			return runtime.Page{}, errResponseEnded
		}
	}
	return runtime.Page{UpToDate: true}, q.r.Context().Err()
}

// sendPage sends a page, and reports whether the response continues. The deadline of ctx is the end
// of the response.
func (h *Handler) sendPage(ctx context.Context, q *readRequest, out *httpio.Events, page runtime.Page) (more bool) {
	hasRecords := len(page.Records) > 0
	sent := h.sendEvents(q, out, page)
	if !sent || h.draining.Err() != nil {
		return false
	}
	end, _ := ctx.Deadline()
	if time.Now().After(end) || out.Buffered && hasRecords {
		out.ReconnectIn(quickReconnectDelay)
		return false
	}
	if hasRecords && q.upToDate {
		h.linger(ctx)
	}
	return true
}

// linger sleeps briefly so that the next write carries several records. One write per record and
// reader would saturate the CPU and add more latency than the sleep does. The first record after an
// idle period is not delayed.
func (h *Handler) linger(ctx context.Context) {
	delay := min(time.Duration(len(h.liveReaders))*lingerPerReader, maxLinger)
	select {
	case <-time.After(delay):
	case <-ctx.Done(): // the next read checks ctx
	}
}

// sendEvents sends a page, or a heartbeat comment if nothing is new. It reports whether it
// succeeded.
func (h *Handler) sendEvents(q *readRequest, out *httpio.Events, page runtime.Page) bool {
	if len(page.Records) == 0 && q.upToDate {
		return out.Send([]byte(": waiting\n"))
	}
	q.upToDate = page.UpToDate
	lines := q.appendEvents(h.buffers.get(replySize(page.Records)), page)
	defer h.buffers.put(lines)
	release, err := h.responseBudget.reserve(int64(len(lines)))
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

// appendEvents appends the server-sent events for a page to dst, and advances q past the page. The
// ID of each event is the next offset, which an EventSource sends back when it reconnects.
func (q *readRequest) appendEvents(dst []byte, page runtime.Page) []byte {
	q.from.after = nextOffset(q.from.after, page)
	next := formatOffset(q.from.after)
	if len(page.Records) > 0 {
		dst = append(dst, "event: data\ndata:"...)
		dst = q.encode.appendArray(dst, page.Records)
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
