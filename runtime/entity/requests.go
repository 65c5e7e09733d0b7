package entity

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// The last record of a DoOnce command contains its request ID, so a request is remembered through
// whatever its events survive. The append's precondition makes the lookup and the write atomic across
// processes. requestindex.go recognizes a new request without reading the log.

const (
	requestField = "request"
	// requestEventsField is the number of the request's events. It is omitted for a single event.
	requestEventsField = "request_events"
	maxRequestIDBytes  = 256
)

// DoOnce is like [Entities.Do], but is safe to retry after any error and from any process. If an
// earlier call with the same key and requestID wrote events, DoOnce writes nothing, sets
// Result.Duplicate, and returns the events and the ID of that call. A request whose command returned an
// error or no events is not remembered, so a retry is treated as a new request.
//
// requestID is 1 to 256 bytes of UTF-8, and needs to be unique only within the key. It is stored in the
// command's last record, where readers of the stream can see it. A key remembers every request within
// StreamConfig.IdempotencyWindow (five minutes by default), and the 1,000 requests before those,
// whatever their age.
//
// If the key was erased or removed after the earlier call, DoOnce returns [evtlog.ErrErased]. A new
// request starts the key again.
func (es *Entities[S, E]) DoOnce(ctx context.Context, key, requestID string, decide func(S) ([]E, error)) (Result[S, E], error) {
	if decide == nil {
		return Result[S, E]{}, es.failure(key, errNoDecide)
	}
	if err := checkRequestID(requestID); err != nil {
		return Result[S, E]{}, es.failure(key, err)
	}
	r := es.call(ctx, key, &call[S, E]{decide: decide, request: &request[E]{id: requestID, hash: hashRequest(requestID)}})
	return r.Result, r.err
}

func checkRequestID(id string) error {
	if id == "" {
		return errors.New("the request ID must not be empty; pass an ID, or call Do")
	}
	if len(id) > maxRequestIDBytes || !utf8.ValidString(id) {
		return fmt.Errorf("the request ID %.40q must be at most %d bytes of UTF-8; pass a UUID, or a hash in hexadecimal", id, maxRequestIDBytes)
	}
	return nil
}

// request is the part of a call that only DoOnce has.
type request[E any] struct {
	id   string
	hash uint32
	// originalID and originalEvents are the result of the earlier call, if the call is a duplicate.
	originalID     evtlog.ID
	originalEvents []E
}

func (r *request[E]) field() evtlog.Field { return evtlog.F(requestField, r.id) }

// addTo adds the request to the fields of the last of its events.
func (r *request[E]) addTo(fields []evtlog.Field, events int) []evtlog.Field {
	if events == 1 {
		return append(fields, r.field())
	}
	return append(fields, r.field(), evtlog.F(requestEventsField, strconv.Itoa(events)))
}

// requestOf returns the ID of the request that ends with a record, if there is one. In a record that no
// entity wrote, a field with the same name belongs to the application and is ignored.
func requestOf(record evtlog.Record) (id string, ok bool) {
	id, found := record.Get(requestField)
	return id, found && isNumbered(record)
}

// rememberRequest adds the request of the key's next record to the index, if the record has one.
func (v *version[S]) rememberRequest(record evtlog.Record) {
	id, ok := requestOf(record)
	if !ok {
		return
	}
	if v.requests == nil {
		v.requests = &requestIndex{}
	}
	v.requests.add(requestEntry{id: record.ID, hash: hashRequest(id)})
}

// settleAppends waits for this process's uncertain appends if one of the calls could be a retry. Its
// command could otherwise refuse the request while the original append is still on its way.
func (h *history[S, E]) settleAppends(ctx context.Context, calls []*call[S, E]) error {
	if !slices.ContainsFunc(calls, func(c *call[S, E]) bool { return c.request != nil }) {
		return nil
	}
	return h.log.SettleAppends(ctx, h.key)
}

// markRetries determines for each DoOnce call whether the key's records contain its request.
func (h *history[S, E]) markRetries(ctx context.Context, calls []*call[S, E]) error {
	for _, c := range calls {
		if c.request == nil {
			continue
		}
		if c.draftErr != nil { // the call has already failed on this state
			continue
		}
		if err := h.readOmittedRequests(ctx); err != nil {
			return err
		}
		found, err := h.findOriginal(ctx, c.request)
		if errors.Is(err, errStale) {
			return err
		}
		c.duplicate = found
		c.draftErr = err // an old record that is unavailable must not fail the other calls
	}
	return nil
}

// readOmittedRequests completes an index that came from the snapshot of a busy key. After an error, the
// next call resumes where this one stopped, so that callers with short timeouts still make progress.
func (h *history[S, E]) readOmittedRequests(ctx context.Context) error {
	x := h.requests
	lacking := x.lacking(h.last, h.window)
	if lacking == 0 {
		return nil
	}
	var older []requestEntry
	defer func() { x.prepend(older) }()
	for record, err := range h.log.Read(ctx, h.key, evtlog.Window{After: h.first.Prev(), To: x.entries[0].id.Prev(), Reverse: true}) {
		if tier.AsGap(err) != nil {
			break
		}
		if err != nil {
			return err
		}
		id, ok := requestOf(record)
		if !ok {
			continue
		}
		older = append(older, requestEntry{id: record.ID, hash: hashRequest(id)})
		if precedesWindow(record.ID, h.last, h.window) {
			lacking--
		}
		if lacking == 0 || int64(len(older)) == x.omitted {
			return nil
		}
	}
	h.discardState() // a replay finds out whether the key has lost records
	return errStale
}

// findOriginal reports whether the key contains the request, and if so, stores the original result in r.
func (h *history[S, E]) findOriginal(ctx context.Context, r *request[E]) (found bool, err error) {
	for candidate := range h.requests.candidates(r.hash) {
		if candidate == r.originalID { // an earlier draft has read it
			return true, nil
		}
		records, err := h.readEndingAt(ctx, candidate, 1)
		if err != nil {
			return false, err
		}
		if id, _ := requestOf(records[0]); id != r.id {
			continue
		}
		count, _ := records[0].Get(requestEventsField)
		if events, _ := strconv.Atoi(count); events > 1 {
			records, err = h.readEndingAt(ctx, candidate, events)
			if err != nil {
				return false, err
			}
		}
		decoded, err := h.cfg.eventsOf(records)
		if err != nil {
			return false, err
		}
		r.originalID, r.originalEvents = candidate, decoded
		return true, nil
	}
	return false, nil
}

// readEndingAt returns n consecutive records that the state includes, of which last is the newest. If
// one of them has left the log, readEndingAt discards the state and returns errStale.
func (h *history[S, E]) readEndingAt(ctx context.Context, last evtlog.ID, n int) ([]evtlog.Record, error) {
	w := evtlog.Window{After: last.Prev(), To: last}
	if n > 1 {
		w = evtlog.Window{After: h.first.Prev(), To: last, Reverse: true, Limit: n}
	}
	var records []evtlog.Record
	err := h.read(ctx, w, func(record evtlog.Record) error {
		records = append(records, record)
		return nil
	})
	if err != nil && tier.AsGap(err) == nil {
		return nil, err
	}
	if len(records) < n || records[0].ID != last {
		h.discardState()
		return nil, errStale
	}
	slices.Reverse(records)
	return records, nil
}

func (c *Config[S, E]) eventsOf(records []evtlog.Record) ([]E, error) {
	var events []E
	for _, record := range records {
		if err := c.visitEvents(record, func(event E) { events = append(events, event) }); err != nil {
			return nil, err
		}
	}
	return events, nil
}

// recordRange is the position of a command's records in a draft.
type recordRange struct{ from, to int }

// addRequest notes that the draft's last records are the events of r.
func (d *draft[S, E]) addRequest(r *request[E], events int) {
	if d.requests == nil {
		d.requests = make(map[string]recordRange, cap(d.decisions))
	}
	d.requests[r.id] = recordRange{len(d.records) - events, len(d.records)}
}

// containsRequest reports whether an earlier call has added the request of c to the draft.
func (d *draft[S, E]) containsRequest(c *call[S, E]) bool {
	if c.request == nil {
		return false
	}
	_, found := d.requests[c.request.id]
	return found
}

// original returns the result of the call that has written a duplicate's request. The draft's records
// must have been appended.
func (d *draft[S, E]) original(r *request[E]) ([]E, evtlog.ID, error) {
	at, inDraft := d.requests[r.id]
	if !inDraft {
		return r.originalEvents, r.originalID, nil
	}
	events, err := d.cfg.eventsOf(d.records[at.from:at.to]) // each caller may modify its events
	return events, d.records[at.to-1].ID, err
}

// dependsOnDraft reports whether c is a request that has no events without the draft's earlier commands,
// such as a withdrawal that needs a preceding deposit. Its events must wait for the next append. If they
// shared this one, and the append were delayed, a retry in another process would be refused, and the
// request would then be written after all.
func (d *draft[S, E]) dependsOnDraft(c *call[S, E]) bool {
	if c.request == nil || len(d.records) == 0 {
		return false
	}
	events, err := c.decide(*mustCopy(d.base.state))
	if err != nil {
		return true
	}
	return len(events) == 0
}
