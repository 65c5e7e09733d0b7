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
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// timeout is how long a read waits for an archived record before it checks that the
// archive has one. The published watermark may belong to another archive, or this
// archive may be an older copy. Then the wait would never end.
const timeout = 5 * time.Second

// errTimeout is the cause that ends an attempt after the timeout.
var errTimeout = errors.New("the archive has returned no record in time")

// archiveRead yields one range of the archive, in either direction.
type archiveRead struct {
	*merge
	// rest is the part of the range that was not yielded yet.
	rest archive.Range
	// hasRest is true once the archive is known to have the rest. Then a read may take any time.
	hasRest bool
	// newest is the highest id that was yielded, zero at first.
	newest evtid.ID
	// unreachable is the error that ends the read once the rest was yielded.
	unreachable error
}

// emitArchive yields the archived records of span, up to the limit, once the archive
// has reached known. It returns the newest id yielded.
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
			done, err := r.fromLive(err)
			if err != nil {
				return r.newest, err
			}
			if done {
				return r.newest, r.unreachable
			}
		}
		switch {
		case err == nil && r.left == 0:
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
	timer := time.AfterFunc(timeout, func() { cancel(errTimeout) })
	defer timer.Stop()
	if r.hasRest {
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
		if failure != nil || r.left == 0 {
			break
		}
	}
	if !last.IsZero() {
		r.newest = evtid.Later(r.newest, evtid.Later(first, last))
		r.rest, _ = r.rest.Rest(last.Prev(), last)
	}
	switch {
	case failure == nil || errors.Is(failure, errBroken) || tier.AsGap(failure) != nil:
		return failure
	case errors.Is(context.Cause(ctx), errTimeout):
		return errTimeout
	}
	return r.wrap("archive", r.position(), failure)
}

// position returns the id up to which the range was read.
func (r *archiveRead) position() evtid.ID {
	if r.rest.Reverse {
		return r.rest.To
	}
	return r.rest.After
}

// checkBehind returns nil if the archive has the rest, and only the node that was asked
// is behind. If the archive itself lacks records, those below them are still read.
func (r *archiveRead) checkBehind() error {
	w, err := r.Watermark(r.ctx)
	r.hasRest = true
	if err != nil || !w.Less(r.rest.AtLeast) {
		return err
	}
	r.unreachable = &evtlog.UnreachableError{Stream: r.stream, After: evtid.Later(r.rest.After, w), To: r.rest.AtLeast,
		Reason: fmt.Sprintf("the watermark published in Redis says that they were archived, but the watermark of this archive is %q: it is another archive, or an older copy; connect the right one, or run evtlog restore", w)}
	if r.rest.Reverse || !r.rest.After.Less(w) {
		return r.unreachable
	}
	r.rest.To, r.rest.AtLeast = w, w
	return nil
}

// fromLive yields the rest of a forward range from the live stream after the archive has failed,
// as far as Redis provably has all of it. done is false if the archive is needed after all.
func (r *archiveRead) fromLive(failure error) (done bool, err error) {
	if r.rest.Reverse || errors.Is(failure, errBroken) || errors.Is(failure, archive.ErrCorrupt) || tier.AsGap(failure) != nil {
		return false, nil
	}
	for end := r.rest.AtLeast; r.left > 0 && r.rest.After.Less(end); {
		asked := r.pageLen()
		restarts := r.live.Restarts()
		page, published, err := r.pageAfter(r.rest.After, end, asked, false)
		// A server that has published a watermark has had every record below it, or has a mark.
		if err != nil || published.Less(end) || !r.keptAbove(r.rest.After) || r.live.Restarts() != restarts {
			return false, nil
		}
		if err := r.emitPage(page); err != nil {
			return false, err
		}
		r.newest = evtid.Later(r.newest, lastID(page))
		if !wire.PageFull(page, asked) {
			break
		}
		r.rest.After = r.newest
	}
	return true, nil
}

// keptAbove reports whether it is certain that no record above id has left the live stream.
func (r *archiveRead) keptAbove(id evtid.ID) bool {
	removed, err := r.live.Removed(r.ctx)
	if err != nil || id.Less(removed) {
		return false
	}
	if removed.IsZero() {
		return true
	}
	// Another program may have trimmed beyond the mark. Every trim removes the oldest records first.
	older, err := r.live.PageBefore(r.ctx, evtid.ID{}, id, 1)
	return err == nil && len(older) > 0
}
