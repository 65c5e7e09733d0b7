package publisher

import (
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// An append whose reply was lost is identified by its ID and its fields. Resending it never creates
// a duplicate, because Redis accepts only IDs above the stream's top, which is the highest ID
// appended so far.
//
// A new ID, however, requires proof that the record will never be in the log under its old ID. The
// record's absence from Redis is such proof only within the epoch in which the record was sent. In a
// later epoch, Redis may have lost the record just after an archiver read it. The proof then has to
// wait until the watermark, the ID of the newest archived record, has reached the old ID.

// proofInterval is the time between two lookups during that wait.
const proofInterval = 25 * time.Millisecond

// evidence contains the known facts about an append whose reply was lost.
type evidence struct {
	// Found is true if Redis stores a record under the ID, and Same is true if that record has the
	// fields that were sent.
	Found, Same bool
	// Passed is true if the stream's top or the watermark has reached the ID, so that no command
	// can write the ID any more.
	Passed bool
	// Trimmed is true if the record may have been written and then removed from Redis.
	Trimmed bool
	// Fenced is true for an atomic append, which can no longer arrive and is never resent.
	Fenced bool
	// InTransit is true if a copy that Redis has lost may be on its way to the archive.
	InTransit bool
	// Archive is the result of searching the archive after the lookup.
	Archive archiveResult
}

// archiveResult is the result of searching the archive for an ID.
type archiveResult uint8

const (
	notAsked archiveResult = iota
	missing
	same
	different
	noArchive
)

// verdict is the outcome of an append, or the next step that is needed to determine the outcome.
type verdict uint8

const (
	// committed means that the record is in the log.
	committed verdict = iota
	// notWritten means that the record is not in the log, and never will be under this ID.
	notWritten
	// resend means that the same ID and fields must be sent again. The record's absence proves
	// nothing yet, because a command from the lost connection may still arrive.
	resend
	// askArchive means that the caller must search the archive and call decide again.
	askArchive
	// awaitWatermark means that the outcome stays unknown until the watermark reaches the ID.
	awaitWatermark
	// unknowable means that the record may have been committed and then trimmed.
	unknowable
)

// decide returns the verdict on one append.
func decide(e evidence) verdict {
	switch {
	case e.Found && e.Same, e.Archive == same:
		return committed
	case !e.Found && !e.Passed && !e.Fenced && e.Archive == notAsked:
		return resend
	case e.InTransit:
		return awaitWatermark
	case e.Found, e.Archive == different, e.Archive == missing, !e.Passed, !e.Trimmed:
		return notWritten
	case e.Archive == notAsked:
		return askArchive
	}
	return unknowable
}

// sentAppend identifies an append whose outcome is unknown.
type sentAppend struct {
	id evtid.ID
	// epoch is the epoch that the connection had last seen before the append, or "".
	epoch  string
	atomic bool
	// matches reports whether a stored record is the record that was sent.
	matches func(evtlog.Record) bool
}

// inquiry collects the evidence about some appends from Redis and the archive.
type inquiry struct {
	p       *Publisher
	appends []sentAppend
	lookUp  func(...evtid.ID) (redislog.Lookup, error)
	// timeout limits the wait for the watermark, and each request to the archive.
	timeout time.Duration

	lookup redislog.Lookup
	// watermark is zero unless this process has read it from the archive.
	watermark evtid.ID
	// archiveErr is the archive's first error, after which the inquiry no longer uses the archive.
	archiveErr error
}

// gather looks up the appends in Redis, and waits a limited time for the watermark if necessary.
func (q *inquiry) gather(ctx context.Context) (err error) {
	ids := make([]evtid.ID, len(q.appends))
	for i, a := range q.appends {
		ids[i] = a.id
	}
	for began := time.Now(); ; {
		q.lookup, err = q.lookUp(ids...)
		if err != nil {
			return err
		}
		q.watermark, q.archiveErr = q.p.readWatermark(ctx, q.timeout)
		if !q.expectsProof() || time.Since(began) > q.timeout {
			return nil
		}
		_ = q.p.archivedLog.RequestArchiving(ctx) // if this fails, the archiver's next cycle does the work
		if err := supervise.Wait(ctx, proofInterval); err != nil {
			return err
		}
	}
}

// expectsProof reports whether waiting can decide an append. The watermark can pass a missing record
// only if the stream contains a later record.
func (q *inquiry) expectsProof() bool {
	for i := range q.appends {
		if e := q.evidence(i); e.Passed && decide(e) == awaitWatermark {
			return q.archiveErr == nil
		}
	}
	return false
}

// top returns the highest ID in Redis or the archive.
func (q *inquiry) top() evtid.ID { return evtid.Later(q.lookup.Top, q.watermark) }

// evidence returns the evidence about append i, without searching the archive.
func (q *inquiry) evidence(i int) evidence {
	a, lookup, state := q.appends[i], q.lookup, q.lookup.State
	e := evidence{
		Found:   !lookup.Found[i].ID.IsZero(),
		Passed:  !q.top().Less(a.id),
		Trimmed: lookup.First.IsZero() || a.id.Less(lookup.First) || !evtid.Later(lookup.Trimmed, q.watermark).Less(a.id),
		Fenced:  a.atomic,
	}
	e.Same = e.Found && a.matches(lookup.Found[i])
	isCurrent := state.Ready() && state.Epoch == a.epoch
	equalsArchive := state.Ready() && !state.Published.Less(a.id)
	switch {
	case q.p.archivedLog == nil:
	case a.atomic && a.epoch == "": // the script has refused the append
		return evidence{Fenced: true}
	case state.Trimmed.Less(a.id) && (isCurrent || equalsArchive):
	case state.Trimmed.Less(a.id) && evtid.Later(state.Published, q.watermark).Less(a.id):
		e.InTransit = true
	default: // an entry in Redis may have been written after the archive had passed its ID
		return evidence{Passed: true, Trimmed: true}
	}
	return e
}

// verdict returns committed, notWritten or resend for append i, or the reason why the outcome is uncertain.
func (q *inquiry) verdict(ctx context.Context, i int) (verdict, error) {
	e := q.evidence(i)
	if decide(e) == askArchive && q.archiveErr == nil {
		e.Archive, q.archiveErr = q.searchArchive(ctx, q.appends[i])
	}
	switch v := decide(e); v {
	case askArchive, awaitWatermark:
		if q.archiveErr != nil {
			return v, q.archiveErr
		}
		return v, errUnproven
	case unknowable:
		return v, errTrimmed
	default:
		return v, nil
	}
}

func (q *inquiry) searchArchive(ctx context.Context, a sentAppend) (archiveResult, error) {
	isOutdated := q.watermark.Less(q.lookup.State.Published)
	switch {
	case q.p.archive == nil, isOutdated:
		return noArchive, nil
	case q.watermark.Less(a.id):
		return missing, nil
	}
	ctx, cancel := context.WithTimeout(ctx, q.timeout)
	defer cancel()
	for record, err := range q.p.archive.Read(ctx, q.p.name, archive.Range{After: a.id.Prev(), To: a.id, AtLeast: q.watermark}) {
		switch {
		case tier.AsGap(err) != nil:
			return noArchive, nil
		case err != nil:
			return notAsked, fmt.Errorf("cannot look up the record in the archive: %w", err)
		case a.matches(record):
			return same, nil
		}
		return different, nil
	}
	return missing, nil
}

// readWatermark returns the archive's watermark, or the zero ID if this process has no archive.
func (p *Publisher) readWatermark(ctx context.Context, timeout time.Duration) (evtid.ID, error) {
	if p.archive == nil {
		return evtid.ID{}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	id, err := p.archive.Watermark(ctx, p.name)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("cannot read the archive's watermark: %w", err)
	}
	return id, nil
}
