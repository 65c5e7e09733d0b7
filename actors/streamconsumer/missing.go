package streamconsumer

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// A pending record is missing if another Redis client has removed its body. At or below the watermark,
// the record stays pending until the archiver has restored it. Above the watermark, the record is lost.

// restoreWait contains the missing records that the member reads again at its next check of the group.
type restoreWait struct {
	span  redislog.Span
	since time.Time
}

func (w *restoreWait) add(id evtid.ID) { w.span = union(w.span, spanOf([]evtid.ID{id})) }

// take returns the records to read again, and for how long every check has found some.
func (w *restoreWait) take(now time.Time) (span redislog.Span, waited time.Duration) {
	span, w.span = w.span, redislog.Span{}
	if span.Empty() || w.since.IsZero() {
		w.since = now
	}
	return span, now.Sub(w.since)
}

// screenMissing reports and acknowledges the lost records of a read, and lets the other missing records
// await a restore. Of the latter, it returns the placeholders from the catch-up stream, because Redis
// counts their delivery, unlike that of a deleted entry.
func (m *member) screenMissing(records []redislog.Entry) (placeholders []evtid.ID) {
	var missing []*redislog.Entry
	for i := range records {
		if e := &records[i]; e.Missing && e.Raw == "" {
			missing = append(missing, e)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	restorable := m.requestRestore()
	var lost []evtid.ID
	for _, e := range missing {
		if restorable.Less(e.ID) {
			lost = append(lost, e.ID)
			continue
		}
		m.restores.add(e.ID)
		if e.Source == evtlog.Archived {
			placeholders = append(placeholders, e.ID)
		}
	}
	m.reportDeleted(lost)
	m.conn.reader.Ack(lost...)
	return placeholders
}

// requestRestore asks the archiver to restore the missing records, and returns the ID up to which the
// member must wait for them. After an error all records wait, and the next read repeats the request.
func (m *member) requestRestore() (restorable evtid.ID) {
	if !m.hasEpoch() {
		return evtid.ID{}
	}
	watermark, err := m.ports.log.PublishedWatermark(m.ctx)
	if err != nil {
		return evtid.Max
	}
	if err := m.ports.log.RequestRestore(m.ctx); err != nil {
		return evtid.Max
	}
	_ = m.cfg.Archiving.Request(m.ctx) // only wakes the archiver of an idle stream
	return watermark
}

// uncount takes back the delivery that a read has counted for missing records.
func (m *member) uncount(ids []evtid.ID) {
	for part := range slices.Chunk(ids, renewStep) {
		if err := m.ports.log.Release(context.WithoutCancel(m.ctx), m.name(), part, 0); err != nil {
			m.cfg.Logger.Debug("records that wait for the archive have used up an attempt", "err", err)
			return
		}
	}
}

// rescanMissing schedules another read of the missing records, and reports a long wait for them.
func (m *member) rescanMissing() {
	span, waited := m.restores.take(time.Now())
	m.scan.want(span)
	var err error
	if waited >= unservedAfter {
		err = m.missingError(span.To)
	}
	m.health.set(causeMissing, err)
}

func (m *member) missingError(id evtid.ID) error {
	return fmt.Errorf("group %s is waiting for pending record %s, which another Redis client has removed, to be restored from the archive; run a process that writes %s with its archive",
		m.cfg.Group, id, m.cfg.Stream)
}

// reportDeleted reports pending records whose bodies are gone, as one range. The group may have
// finished records between them.
func (m *member) reportDeleted(ids []evtid.ID) {
	span := spanOf(ids)
	if span.Empty() {
		return
	}
	m.retries.remove(ids...)
	m.count.lost.Add(1)
	m.cfg.Observer.Emit(notice.Lost{
		Stream: m.cfg.Stream, Group: m.cfg.Group, After: span.After, To: span.To, Uncertain: len(ids) > 1,
		Reason: fmt.Sprintf("another Redis client deleted %d of these records while they were pending", len(ids)),
	})
}
