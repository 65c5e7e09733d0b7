package publisher

import (
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

const (
	// archiveTimeout limits each of the writer's waits for the archive, during which it appends nothing.
	archiveTimeout = time.Second
	// maxDisconnectsPerRecord is the number of connections that may break while a record is resent
	// alone, after which the writer reports the record as uncertain.
	maxDisconnectsPerRecord = 3
)

// resolver keeps the records that were in flight when a connection broke, which Redis may or may not
// have written. It determines their outcomes on the next connection, before the writer sends any other
// record.
type resolver struct {
	w *writer
	// records are the unresolved records, in ID order.
	records []*record
	// atomicConnToken identifies the connection that carried the last atomic append.
	atomicConnToken string
	// disconnects counts the connections that broke while the records were resent.
	disconnects int
}

func (s *resolver) add(r *record) {
	s.records = append(s.records, r)
	s.updateStats()
}

func (s *resolver) takeAll() []*record {
	records := s.records
	s.records = nil
	s.updateStats()
	return records
}

func (s *resolver) updateStats() { s.w.p.stats.unresolved.Store(int64(len(s.records))) }

// resolve looks up the records and resends the missing ones, until all are finished or requeued.
func (s *resolver) resolve(ctx context.Context) error {
	defer s.w.applyResults()
	defer s.updateStats()
	if err := s.fence(); err != nil {
		return err
	}
	for len(s.records) > 0 {
		q := inquiry{p: s.w.p, lookUp: s.w.lookUp, timeout: archiveTimeout}
		for _, r := range s.records {
			q.appends = append(q.appends, r.sent())
		}
		if err := q.gather(ctx); err != nil {
			return err
		}
		s.w.startAbove(q.top())
		s.applyVerdicts(ctx, &q)
		if len(s.records) == 0 {
			break
		}
		if err := s.resendSome(); err != nil {
			return err
		}
	}
	s.disconnects = 0
	return nil
}

// fence makes Redis refuse the atomic appends that may still arrive on the broken connection.
func (s *resolver) fence() error {
	if !slices.ContainsFunc(s.records, func(r *record) bool { return r.atomic != nil }) {
		return nil
	}
	return s.w.conn.Fence(s.atomicConnToken)
}

func (r *record) sent() sentAppend {
	return sentAppend{id: r.id, epoch: r.epoch, atomic: r.atomic != nil, matches: func(stored evtlog.Record) bool {
		return !stored.Unbranded && slices.Equal(stored.Fields, r.fields)
	}}
}

// applyVerdicts finishes or requeues all records, except those that must be resent.
func (s *resolver) applyVerdicts(ctx context.Context, q *inquiry) {
	var toResend, overtaken []*record
	for i, r := range s.records {
		v, err := q.verdict(ctx, i)
		switch {
		case err != nil:
			s.w.leaveUncertain(r, err)
		case v == committed:
			if r.atomic != nil {
				r.atomic.reply = redislog.AtomicReply{Outcome: redislog.Written}
			}
			s.w.commit(r)
		case v == resend:
			toResend = append(toResend, r)
		case r.atomic != nil:
			s.w.requeueFenced(r)
		default:
			overtaken = append(overtaken, r)
		}
	}
	s.records = toResend
	// Requeue only after all commits, so that clearID can refuse a retry that would reorder a batch.
	for _, r := range overtaken {
		s.w.requeueOvertaken(r)
	}
}

// resendSome resends one flush of unresolved records under their original IDs. A rejected record
// stays unresolved, because its first copy may have been written.
//
// If resending breaks the connection, later calls send one record at a time. This isolates a record
// that always breaks the connection, which is then reported as uncertain.
func (s *resolver) resendSome() error {
	records := s.records[:countFitting(s.records)]
	if s.disconnects > 0 {
		records = records[:1]
	}
	err := s.resend(records)
	if err == nil {
		return nil
	}
	if isRejection(err) {
		return err
	}
	s.disconnects++
	if r := records[0]; len(records) == 1 {
		r.disconnects++
		if r.disconnects >= maxDisconnectsPerRecord {
			s.records = s.records[1:]
			s.w.leaveUncertain(r, repeatedDisconnectError(evtlog.Size(r.fields), err))
		}
	}
	return err
}

func (s *resolver) resend(records []*record) error {
	w := s.w
	for _, r := range records {
		if r.epoch != w.conn.Epoch() {
			r.epoch = "" // no single epoch covers all copies
		}
		w.conn.Append(r.id, r.fields)
	}
	if err := w.conn.Flush(); err != nil {
		return err
	}
	accepted := make([]bool, len(records))
	var rejection error
	for i, r := range records {
		err := w.conn.ReceiveAppend(r.id)
		switch {
		case err == nil:
			accepted[i] = true
		case !isRejection(err):
			return err
		case !isOvertaken(err):
			rejection = err
		}
	}
	kept := []*record{}
	for i, r := range records {
		if accepted[i] {
			w.commit(r)
		} else {
			kept = append(kept, r)
		}
	}
	s.records = append(kept, s.records[len(records):]...)
	return rejection
}
