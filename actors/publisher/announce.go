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

// The fields of a record that are members of their own in its announcement.
const (
	eventField = "event"
	jobField   = "job"
)

// Announce appends a record and announces it, as runtime.Stream documents it.
//
// The field job, if there is one, is the job that the event is about. If it is not a branded
// id of any namespace, the error is an [*evtid.ParseError]. Without the field, the
// announcement has the record's own id as its job.
//
// event must not be empty, and no field may be named id, event, evt or prev. Otherwise the
// error is an [*evtlog.FieldError], and nothing is written. Other errors are those of [Publisher.Append].
func (p *Publisher) Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtid.ID, error) {
	if p.name.Adopted() {
		return evtid.ID{}, &evtlog.ConfigError{Field: "Name", Value: p.name.String(), Reason: "announcements need a queue; use Append and Follow, or a name such as queue/name"}
	}
	if err := checkAnnouncement(event, fields); err != nil {
		return evtid.ID{}, err
	}
	first := append(make([]evtlog.Field, 0, 2), evtlog.F(eventField, event))
	if i := slices.IndexFunc(fields, isJob); i >= 0 {
		if _, err := keyspace.JobKey(p.name.Queue(), fields[i].Value); err != nil {
			return evtid.ID{}, fmt.Errorf("publisher: announce %s in %s: %w", event, p.name, err)
		}
		// The job comes right after the event, as in the records of other programs.
		first = append(first, fields[i])
		fields = slices.Concat(fields[:i], fields[i+1:])
	}
	if p.cfg.AwaitArchive == nil {
		return p.appendOne(ctx, first, fields, nil)
	}
	return p.announceOnceArchived(ctx, first, fields)
}

// announceOnceArchived appends a record, and publishes its announcement only if the archive confirms the record.
func (p *Publisher) announceOnceArchived(ctx context.Context, first, fields []evtlog.Field) (evtid.ID, error) {
	held, archived := &heldAnnouncement{}, false
	defer func() { p.queue.settle(held, archived) }()
	id, err := p.appendOne(ctx, first, fields, held)
	if id.IsZero() {
		return id, err
	}
	if err := p.cfg.AwaitArchive(ctx, id); err != nil {
		return id, err
	}
	archived = true
	return id, err
}

// heldAnnouncement is an announcement that waits for the outcome of its append. The queue's mutex guards it.
type heldAnnouncement struct {
	payload           []byte
	settled, archived bool
}

// hold keeps an announcement until it is settled. The writer calls hold in the order of the stream,
// which is therefore the order of publication, whichever caller is confirmed first.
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
		q.summonWriter()
	}
}

// hasSettled reports whether the oldest held announcement is settled. q.mu is held.
func (q *queue) hasSettled() bool { return len(q.held) > 0 && q.held[0].settled }

// takeSettled removes the oldest held announcements as far as they are settled, and adds those of
// archived records to into.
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

// checkAnnouncement rejects a JSON object with two members of one name: readers
// disagree about which of them counts.
func checkAnnouncement(event string, fields []evtlog.Field) error {
	if event == "" {
		return &evtlog.FieldError{Name: eventField, Reason: "an announcement needs the name of its event"}
	}
	jobs := 0
	for i, f := range fields {
		if isJob(f) {
			jobs++
		}
		switch {
		case f.Name == evtlog.IDField, f.Name == eventField, f.Name == wire.AnnouncementIDField, f.Name == wire.AnnouncementPrevField, jobs > 1:
			return &evtlog.FieldError{Index: i, Name: f.Name, Reason: "the announcement has a member of this name already; choose another"}
		}
	}
	return nil
}

// announcements are encoded payloads that go out with the next flush. They are sent
// at most once.
type announcements struct {
	buf  []byte
	ends []int
}

// announce encodes the announcement of a committed record. prev is the newest record known before.
func (w *writer) announce(r *record, prev evtid.ID) {
	if !prev.Less(r.id) {
		prev = evtid.ID{} // r was found after a lost reply: the record before it is unknown
	}
	job := r.id.String()
	if r.named > 1 {
		job = r.fields[1].Value
	}
	announcement := evtlog.Announcement{Event: r.fields[0].Value, Job: job, ID: r.id, Prev: prev, Extra: r.fields[r.named:]}
	if held := r.batch.held; held != nil {
		w.p.queue.hold(held, wire.AppendAnnouncement(nil, announcement))
		return
	}
	a := &w.announcements
	a.buf = wire.AppendAnnouncement(a.buf, announcement)
	a.ends = append(a.ends, len(a.buf))
}

// encode adds all of them to the next flush, and returns how many there were.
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

// receiveAnnounced reads the reply to an announcement. A rejection costs only that
// announcement.
func (w *writer) receiveAnnounced() error {
	_, err := w.conn.ReceiveInt()
	switch {
	case err == nil:
		w.p.stats.announced.Add(1)
	case !isRejection(err):
		return err
	default:
		w.p.cfg.Logger.Warn("announcement rejected", "stream", w.p.name, "error", err)
	}
	return nil
}
