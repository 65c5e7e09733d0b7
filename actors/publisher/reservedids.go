package publisher

import (
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/reservation"
)

const (
	// reservationTimeout limits a reservation for a stream with Commit. It outlasts the election of an
	// archive leader.
	reservationTimeout = 6 * time.Second
	// reservationMargin is how far the reserved range must extend beyond the first ID of a flush.
	reservationMargin = time.Minute
	// reservationRetryDelay is how long a stream without Commit continues after a failed reservation.
	reservationRetryDelay = time.Minute
)

// reservedIDs is the range of IDs that the publisher has reserved in the archive. Package reservation
// explains why. Without [Config.Reserver], the publisher may use any ID with its leased writer number.
type reservedIDs struct {
	stream evtlog.StreamName
	cfg    *Config
	// held is zero before the first append, and after a release.
	held reservation.Range
	// leased is the writer number that the process had leased from Redis when it reserved held.
	leased int
}

// covers reports whether a flush may begin at the timestamp ms without a call of extend. The reservation
// follows a change of the leased number, because Redis may lease the old number to a writer without the archive.
func (r *reservedIDs) covers(leased int, ms int64) bool {
	if r.cfg.Reserver == nil {
		return true
	}
	return leased == r.leased && ms+reservationMargin.Milliseconds() <= r.held.Last
}

// confine returns the writer number and the timestamp to use instead of the leased ones.
func (r *reservedIDs) confine(number int, ms int64) (int, int64) {
	if r.cfg.Reserver == nil {
		return number, ms
	}
	return r.held.Number, max(ms, r.held.First)
}

// check returns an error if a flush has run past the end of the range, despite reservationMargin.
func (r *reservedIDs) check(id evtid.ID) error {
	if r.cfg.Reserver != nil && id.UnixMilli() > r.held.Last {
		return fmt.Errorf("%w: ID %s is not reserved in the archive; try again", evtlog.ErrUnavailable, id)
	}
	return nil
}

// extend reserves a new range from the timestamp ms. Without Commit, appends must continue while the
// archive is unavailable, so the publisher then relies on the number that it has leased from Redis.
func (r *reservedIDs) extend(ctx context.Context, number int, ms int64) error {
	isCommit := r.cfg.AwaitArchive != nil
	timeout := archiveTimeout
	if isCommit {
		timeout = reservationTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	granted, err := r.cfg.Reserver.Reserve(ctx, number, ms)
	switch {
	case err == nil:
		r.held = granted
	case isCommit:
		return &reservationError{cause: err}
	default:
		r.cfg.Logger.Warn("cannot reserve IDs in the archive, appending without a reservation", "stream", r.stream, "err", err)
		r.held = reservation.Range{Number: number, First: ms, Last: ms + (reservationRetryDelay + reservationMargin).Milliseconds()}
	}
	r.leased = number
	return nil
}

// release gives up the IDs after lastUsed, when the publisher stops.
func (r *reservedIDs) release(ctx context.Context, lastUsed evtid.ID) {
	if r.held == (reservation.Range{}) {
		return
	}
	r.held = reservation.Range{}
	ctx, cancel := context.WithTimeout(ctx, archiveTimeout)
	defer cancel()
	_ = r.cfg.Reserver.Release(ctx, lastUsed) // otherwise the next process takes another number
}

// reservationError matches [evtlog.ErrUnavailable], but omits that error's text, which blames Redis.
type reservationError struct{ cause error }

// Error implements error.
func (e *reservationError) Error() string {
	return "cannot reserve IDs in the archive: " + e.cause.Error()
}

// Unwrap returns [evtlog.ErrUnavailable] and the archive's error.
func (e *reservationError) Unwrap() []error { return []error{evtlog.ErrUnavailable, e.cause} }
