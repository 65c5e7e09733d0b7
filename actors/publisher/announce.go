package publisher

import (
	"context"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/keyspace"
)

// An announcement is a JSON message, published through Redis Pub/Sub, that tells subscribers about a
// new record. The writer encodes the announcement once Redis has accepted the record, and sends it
// with the next flush. With Config.AwaitArchive, the announcement is held until the record is archived.
// The record fields that become the Event and the Job of an announcement.
const (
	eventField = "event"
	jobField   = "job"
)

// Announce appends a record for the named event, and publishes an announcement of the record
// through Redis Pub/Sub, at most once. It returns the record's ID.
//
// The optional field "job" identifies the job that the event is about, and defaults to the record's
// own ID. Its value must be a branded ID (see package evtid) of any namespace, or Announce returns
// an [*evtid.ParseError].
//
// If event is empty, or a field is named "id", "event", "evt" or "prev", Announce writes nothing
// and returns an [*evtlog.FieldError]. It can also return the errors of [Publisher.Append].
func (p *Publisher) Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtid.ID, error) {
	if p.name.Adopted() {
		return evtid.ID{}, &evtlog.ConfigError{Field: "Name", Value: p.name.String(), Reason: "announcements require a stream name of the form queue/name; use such a name, or use Append and Follow"}
	}
	if err := checkAnnouncement(event, fields); err != nil {
		return evtid.ID{}, err
	}
	header := append(make([]evtlog.Field, 0, 2), evtlog.F(eventField, event))
	if i := slices.IndexFunc(fields, isJob); i >= 0 {
		if _, err := keyspace.JobKey(p.name.Queue(), fields[i].Value); err != nil {
			return evtid.ID{}, fmt.Errorf("cannot announce %s in %s: %w", event, p.name, err)
		}
		// Store the job directly after the event, as other clients of this format do.
		header = append(header, fields[i])
		fields = slices.Concat(fields[:i], fields[i+1:])
	}
	if p.cfg.AwaitArchive == nil {
		return p.appendOne(ctx, header, fields, nil)
	}
	return p.announceOnceArchived(ctx, header, fields)
}

// announceOnceArchived appends a record, and publishes its announcement only if the archive confirms the record.
func (p *Publisher) announceOnceArchived(ctx context.Context, header, fields []evtlog.Field) (evtid.ID, error) {
	held, archived := &heldAnnouncement{}, false
	defer func() { p.queue.settle(held, archived) }()
	id, err := p.appendOne(ctx, header, fields, held)
	if id.IsZero() {
		return id, err
	}
	if err := p.cfg.AwaitArchive(ctx, id); err != nil {
		return id, err
	}
	archived = true
	return id, err
}

// heldAnnouncement is an announcement that waits for its record to be archived. It is settled once
// that wait has ended, successfully or not. queue.mu protects the fields.
type heldAnnouncement struct {
	payload           []byte
	settled, archived bool
}

// hold stores an announcement until it is settled. The writer calls hold in stream order, so
// announcements are published in stream order even if they are settled out of order.
func (q *queue) hold(h *heldAnnouncement, payload []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	h.payload = payload
	q.held = append(q.held, h)
}

// settle lets the writer publish an announcement if its record is archived, and otherwise discard it.
func (q *queue) settle(h *heldAnnouncement, archived bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	h.settled, h.archived = true, archived
	if q.hasSettled() {
		q.activateWriter()
	}
}

// hasSettled reports whether the oldest held announcement is settled. The caller must hold q.mu.
func (q *queue) hasSettled() bool { return len(q.held) > 0 && q.held[0].settled }

// takeSettled removes the held announcements that precede the first unsettled one, and adds the
// announcements of archived records to into.
func (q *queue) takeSettled(into *announcements) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.hasSettled() {
		if h := q.held[0]; h.archived {
			into.buf = append(into.buf, h.payload...)
			into.ends = append(into.ends, len(into.buf))
		}
		q.held[0] = nil
		q.held = q.held[1:]
	}
}

func isJob(f evtlog.Field) bool { return f.Name == jobField }

// checkAnnouncement rejects an empty event, and fields that would duplicate a standard member of
// the announcement's JSON object. JSON parsers disagree about which duplicate wins.
func checkAnnouncement(event string, fields []evtlog.Field) error {
	if event == "" {
		return &evtlog.FieldError{Name: eventField, Reason: "an announcement requires an event name"}
	}
	jobs := 0
	for i, f := range fields {
		if isJob(f) {
			jobs++
		}
		switch {
		case f.Name == evtlog.IDField, f.Name == eventField, f.Name == wire.AnnouncementIDField, f.Name == wire.AnnouncementPrevField, jobs > 1:
			return &evtlog.FieldError{Index: i, Name: f.Name, Reason: "the announcement already contains a field with this name; rename the field"}
		}
	}
	return nil
}

// announcements buffers the encoded payloads for the next flush. Each payload is sent at most once.
type announcements struct {
	buf  []byte
	ends []int // the end offset of each payload in buf
}

// announce encodes the announcement of a committed record. prev is the newest ID that the writer
// knew before this record.
func (w *writer) announce(r *record, prev evtid.ID) {
	if !prev.Less(r.id) {
		prev = evtid.ID{} // r was found after a lost reply, so its predecessor is unknown
	}
	job := r.id.String()
	if r.headerLen > 1 {
		job = r.fields[1].Value
	}
	announcement := evtlog.Announcement{Event: r.fields[0].Value, Job: job, ID: r.id, Prev: prev, Extra: r.fields[r.headerLen:]}
	if held := r.batch.held; held != nil {
		w.p.queue.hold(held, wire.AppendAnnouncement(nil, announcement))
		return
	}
	a := &w.announcements
	a.buf = wire.AppendAnnouncement(a.buf, announcement)
	a.ends = append(a.ends, len(a.buf))
}

// encode moves all buffered announcements into c's next flush, and returns their number.
func (a *announcements) encode(c conn) int {
	const keep = 1 << 20
	n, begin := len(a.ends), 0
	for _, end := range a.ends {
		c.Publish(a.buf[begin:end])
		begin = end
	}
	a.buf, a.ends = a.buf[:0], a.ends[:0]
	if cap(a.buf) > keep {
		a.buf = nil
	}
	return n
}

// receiveAnnounced reads the reply to a PUBLISH. If Redis rejects the command, the announcement is
// dropped and the connection stays open.
func (w *writer) receiveAnnounced() error {
	_, err := w.conn.ReceiveInt()
	switch {
	case err == nil:
		w.p.stats.announced.Add(1)
	case !isRejection(err):
		return err
	default:
		w.p.cfg.Logger.Warn("announcement rejected", "stream", w.p.name, "err", err)
	}
	return nil
}
