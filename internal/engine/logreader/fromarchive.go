package logreader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// firstRecordTimeout is how long a read waits for the archive's first record before it checks the
// archive's watermark. A read waits for the archive to reach the published watermark, which would
// never happen with the wrong archive or an older copy.
const firstRecordTimeout = 5 * time.Second

// errTimeout is the cause that ends an attempt after the timeout.
var errTimeout = errors.New("timed out waiting for the archive")

// archiveRead yields one range of the archive, in either direction.
type archiveRead struct {
	*merge
	// rest is the part of the range that was not yielded yet.
	rest archive.Range
	// watermarkChecked is true once the archive is known to contain rest. The timeout then no
	// longer applies.
	watermarkChecked bool
	// newest is the highest ID that was yielded, zero at first.
	newest evtid.ID
	// unreachable is the error that ends the read once the rest was yielded.
	unreachable error
}

// emitArchive yields the archived records of span, up to the read's limit, and returns the newest
// ID that it yielded.
func (m *merge) emitArchive(span archive.Range) (newest evtid.ID, err error) {
	span.Key = m.key
	r := &archiveRead{merge: m, rest: span}
	return r.run()
}

func (r *archiveRead) run() (newest evtid.ID, err error) {
	for r.rest.After.Less(r.rest.To) {
		before := r.rest
		err := r.attempt()
		if err != nil {
			done, err := r.fallBackToRedis(err)
			if err != nil {
				return r.newest, err
			}
			if done {
				return r.newest, r.unreachable
			}
		}
		switch {
		case err == nil && r.remaining == 0:
			return r.newest, nil
		case err == nil:
			return r.newest, r.unreachable
		case !errors.Is(err, errTimeout):
			return r.newest, err
		case r.rest == before:
			if err := r.checkBehind(); err != nil {
				return r.newest, err
			}
		}
	}
	return r.newest, r.unreachable
}

// attempt reads the rest once. The error is errTimeout if no record came in time.
func (r *archiveRead) attempt() error {
	ctx, cancel := context.WithCancelCause(r.ctx)
	defer cancel(nil)
	timer := time.AfterFunc(firstRecordTimeout, func() { cancel(errTimeout) })
	defer timer.Stop()
	if r.watermarkChecked {
		timer.Stop()
	}
	var first, last evtid.ID
	var failure error
	for rec, err := range r.arch.Read(ctx, r.stream, r.rest) {
		if err != nil {
			failure = err
			break
		}
		last = rec.ID
		if first.IsZero() {
			first = last
			timer.Stop()
		}
		failure = r.emit(rec)
		if failure != nil || r.remaining == 0 {
			break
		}
	}
	if !last.IsZero() {
		r.newest = evtid.Later(r.newest, evtid.Later(first, last))
		r.rest, _ = r.rest.Rest(last.Prev(), last)
	}
	switch {
	case failure == nil || errors.Is(failure, errLoopExited) || tier.AsGap(failure) != nil:
		return failure
	case errors.Is(context.Cause(ctx), errTimeout):
		return errTimeout
	}
	return fmt.Errorf("cannot read %s from the archive%s: %w", r.stream, atPosition(r.position()), failure)
}

// position returns the ID up to which the range was read.
func (r *archiveRead) position() evtid.ID {
	if r.rest.Reverse {
		return r.rest.To
	}
	return r.rest.After
}

// checkBehind runs after a timeout. It returns nil if only the contacted archive node is lagging.
// If the whole archive is behind, a forward read is shortened to the records that exist, and ends
// with an error afterwards.
func (r *archiveRead) checkBehind() error {
	w, err := r.Watermark(r.ctx)
	r.watermarkChecked = true
	if err != nil {
		return err
	}
	if !w.Less(r.rest.AtLeast) {
		return nil
	}
	r.unreachable = &evtlog.UnreachableError{Stream: r.stream, After: evtid.Later(r.rest.After, w), To: r.rest.AtLeast,
		Reason: fmt.Sprintf("Redis lists them as archived, but this archive ends at %q, so it is a different archive or an older copy; connect the correct archive, or run evtlog restore", w)}
	if r.rest.Reverse || !r.rest.After.Less(w) {
		return r.unreachable
	}
	r.rest.To, r.rest.AtLeast = w, w
	return nil
}

// fallBackToRedis continues a forward read from Redis after the archive has failed, as long as
// Redis provably still contains every record. done is false if the archive is needed after all.
func (r *archiveRead) fallBackToRedis(failure error) (done bool, err error) {
	if r.rest.Reverse || errors.Is(failure, errLoopExited) || errors.Is(failure, archive.ErrCorrupt) || tier.AsGap(failure) != nil {
		return false, nil
	}
	for end := r.rest.AtLeast; r.remaining > 0 && r.rest.After.Less(end); {
		q := r.nextPage()
		q.After, q.To = r.rest.After, end
		page, state, err := r.page(q)
		if err != nil {
			return false, nil // the caller reports the archive's error
		}
		isComplete := !state.Published.Less(end) && !q.After.Less(state.ArchiveOnly()) && r.nothingRemovedAbove(q.After)
		if !isComplete {
			return false, nil
		}
		if err := r.emitPage(page); err != nil {
			return false, err
		}
		r.newest = evtid.Later(r.newest, lastID(page))
		if !wire.PageFull(page, q.Limit) {
			break
		}
		r.rest.After = r.newest
	}
	return true, nil
}

// nothingRemovedAbove reports whether it is certain that no record above id has left Redis.
func (r *archiveRead) nothingRemovedAbove(id evtid.ID) bool {
	removed, err := r.live.Removed(r.ctx)
	if err != nil {
		return false
	}
	if id.Less(removed) {
		return false
	}
	if removed.IsZero() {
		return true
	}
	// Another client may have trimmed further than evtlog knows. An older record that still exists
	// rules that out, because trims remove the oldest records first.
	older, _, err := r.page(redislog.PageQuery{Window: evtlog.Window{To: id, Limit: 1}})
	return err == nil && len(older) > 0
}
