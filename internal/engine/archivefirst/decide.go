package archivefirst

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// decision checks the preconditions of one flush, and collects the records that pass. It performs no I/O.
type decision struct {
	stream evtlog.StreamName
	// state is the stream's state before the flush. Its published watermark is the archive's.
	state redislog.State
	// dropped is the archive's Floor.Dropped. Records up to that ID may have been erased or have expired.
	dropped evtid.ID
	lastIDs *lastIDs
	// used contains, by hash, those idempotency keys of the flush that have been used.
	used map[string]redislog.FirstAppend

	accepted []evtlog.Record
	// acceptedLast contains the last ID of each key in accepted.
	acceptedLast map[string]evtid.ID
	// idempotent contains the accepted appends that have an idempotency key.
	idempotent []*redislog.AtomicRequest
}

// newest returns the ID that the next accepted record must exceed.
func (d *decision) newest() evtid.ID {
	if len(d.accepted) == 0 {
		return d.state.Published
	}
	return d.accepted[len(d.accepted)-1].ID
}

// accept adds records to the flush, unless the stream has already reached their IDs.
func (d *decision) accept(records ...evtlog.Record) error {
	if !d.newest().Less(records[0].ID) {
		return &evtlog.NonMonotonicError{Stream: d.stream, ID: records[0].ID}
	}
	d.accepted = append(d.accepted, records...)
	for _, r := range records {
		d.acceptedLast[r.Key()] = r.ID
	}
	return nil
}

// acceptAtomic adds the records of a to the flush if its preconditions hold.
func (d *decision) acceptAtomic(a *redislog.AtomicRequest, v redislog.Verification) (redislog.AtomicReply, error) {
	reply := d.check(a, v)
	reply.Epoch = d.state.Epoch
	if reply.Outcome != redislog.Written {
		return reply, nil
	}
	if err := d.accept(a.Records...); err != nil {
		return redislog.AtomicReply{}, err
	}
	if a.IdempotencyKey != "" {
		d.used[a.Tag.Hash] = a.FirstAppend()
		d.idempotent = append(d.idempotent, a)
	}
	return reply, nil
}

func (d *decision) check(a *redislog.AtomicRequest, v redislog.Verification) redislog.AtomicReply {
	if a.IfTombstones != nil && *a.IfTombstones != d.state.Tombstones {
		return redislog.AtomicReply{Outcome: redislog.NewTombstones}
	}
	if a.IdempotencyKey != "" {
		if !d.state.KeysMissing.IsZero() {
			return redislog.AtomicReply{Outcome: redislog.Recovering}
		}
		if first, isUsed := d.used[a.Tag.Hash]; isUsed {
			return redislog.AtomicReply{Outcome: first.OutcomeOf(a), ID: first.ID}
		}
	}
	if a.IfLast == nil {
		return redislog.AtomicReply{Outcome: redislog.Written}
	}
	last, isKnown := d.last(a, v)
	switch {
	case !isKnown:
		return redislog.AtomicReply{Outcome: redislog.Verify, Verification: redislog.VerificationThrough(d.state.Published)}
	case last != *a.IfLast:
		return redislog.AtomicReply{Outcome: redislog.Conflict, ID: last}
	}
	return redislog.AtomicReply{Outcome: redislog.Written}
}

// last returns the ID of the last record of a.Key. If isKnown is false, the caller has to search the log.
func (d *decision) last(a *redislog.AtomicRequest, v redislog.Verification) (last evtid.ID, isKnown bool) {
	if a.Key == "" && len(d.accepted) > 0 {
		return d.newest(), true
	}
	if last, found := d.acceptedLast[a.Key]; found {
		return last, true
	}
	atMost, found := d.lastIDs.find(d.stream, a.Key, d.state.Published)
	if atMost.IsZero() || found && d.dropped.Less(atMost) {
		return atMost, true
	}
	if !v.Through().Less(atMost) {
		return v.Last.ID, true
	}
	mayBeRemoved := !a.IfLast.IsZero() && !d.dropped.Less(*a.IfLast) && !a.HasVerifiedLast()
	return *a.IfLast, !mayBeRemoved && !a.ReadThrough.Less(atMost)
}
