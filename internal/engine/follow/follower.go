package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// receiver represents the caller's range loop over Records or Pages. Its methods return ok ==
// false if the caller has left the loop.
type receiver interface {
	// deliver yields records from the start of page and returns their number, which is at least 1
	// unless the page is empty.
	deliver(page logreader.Page, token staleness.Token) (n int, ok bool)
	report(err error) (ok bool)
}

type pageReceiver func(logreader.Page, error) bool

func (yield pageReceiver) deliver(page logreader.Page, _ staleness.Token) (n int, ok bool) {
	return len(page.Records), yield(page, nil)
}

func (yield pageReceiver) report(err error) (ok bool) { return yield(logreader.Page{}, err) }

type recordReceiver func(evtlog.Record, error) bool

// deliver stops early if the page becomes stale, because its remaining records may have been
// erased.
func (yield recordReceiver) deliver(page logreader.Page, token staleness.Token) (n int, ok bool) {
	for i, rec := range page.Records {
		if i > 0 && !token.Fresh() {
			return i, true
		}
		if !yield(rec, nil) {
			return i, false
		}
	}
	return len(page.Records), true
}

func (yield recordReceiver) report(err error) (ok bool) { return yield(evtlog.Record{}, err) }

// follower is the state of one Records or Pages call. A follower that keeps up takes its
// records from the shared buffer. Whenever that buffer does not cover its position, it
// reads from Redis and the archive instead.
type follower struct {
	log  *Log
	key  string // "" for the whole stream
	live *buffer
	// cursor is the ID after which the follower continues: the caller's starting ID, the last
	// yielded record, or the end of a gap.
	cursor evtid.ID
	// readTo is how far the log has been searched without finding another record after cursor.
	readTo evtid.ID
	// readGeneration is the buffer's generation when the log was last read to its end.
	readGeneration int
	upToDate       bool
	// completeThrough is the ID up to which the follower is known to have missed nothing, so that a
	// gap below it need not be reported. For a key with few records, it can be far above cursor.
	completeThrough evtid.ID
	// recentIDs contains the IDs of the most recently yielded records, in order.
	recentIDs []evtid.ID
	// verifiedIn is the history in which the record at cursor was last known to exist.
	verifiedIn logHistory
	failures   int
	receiver   receiver
}

// logHistory changes whenever records that a follower has yielded may have disappeared.
type logHistory struct {
	epoch      logreader.Epoch
	generation int // of the buffer
}

func (f *follower) history(view bufferView) logHistory {
	state := f.log.Reader.KnownState()
	if state.Settings.Commit {
		return logHistory{} // archived records do not disappear
	}
	return logHistory{logreader.EpochOf(state, f.log.Redis.Restarts()), view.generation}
}

// maxRecentIDs limits follower.recentIDs. If Redis loses records, the follower continues after the
// newest of these IDs that still exists.
const maxRecentIDs = 64

// errLoopEnded means that the caller has left its range loop.
var errLoopEnded = errors.New("range loop was left")

func (f *follower) run(ctx context.Context) {
	for !f.hasEnded(ctx) {
		view := f.live.viewAfter(f.position())
		// Both readTo and quietTo mark a range after the cursor that contains no record to yield.
		f.completeThrough = evtid.Later(evtid.Later(f.completeThrough, f.readTo), view.quietTo)
		// Copy the two fields that are needed after advance. Using view there would keep all of the view's
		// records in memory while advance waits for a slow receiver.
		changed, bufferErr := view.changed, view.err
		idle, err := f.advance(ctx, view)
		if errors.Is(err, errLoopEnded) || f.hasEnded(ctx) {
			return
		}
		if err != nil {
			if more := f.handleError(ctx, err); !more {
				return
			}
		}
		if !idle {
			continue
		}
		if bufferErr != nil && !f.receiver.report(bufferErr) {
			return
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

// advance yields the records above the cursor, from the view or from the log. idle is true if
// there are no more until the view changes.
func (f *follower) advance(ctx context.Context, view bufferView) (idle bool, err error) {
	if f.hasOvertaken(view) && !f.cursorMayBeLost(view) {
		return true, nil
	}
	if !view.covered || f.cursorMayBeLost(view) {
		return f.readLog(ctx, view)
	}
	if len(view.records) == 0 && f.upToDate {
		return true, nil
	}
	n := pageLength(view.records)
	// Clone the page, so that a slow receiver does not keep the whole buffer in memory.
	_, err = f.emit(logreader.Page{Records: slices.Clone(view.records[:n]), UpToDate: n == len(view.records)}, view.token)
	return false, err
}

// hasOvertaken reports whether the follower is ahead of the shared buffer while the live reader is
// still filling that buffer. Such a follower must wait for the buffer. Otherwise the follower would
// stay ahead and keep reading the log itself, and many such reads would delay the live reader even
// more.
func (f *follower) hasOvertaken(view bufferView) bool {
	isFilling := view.running && view.err == nil && view.generation == f.readGeneration
	return isFilling && f.upToDate && view.top.Less(f.position())
}

// position returns the ID up to which the log has no record left to yield.
func (f *follower) position() evtid.ID { return evtid.Later(f.cursor, f.readTo) }

// readLog yields records from Redis and the archive. It returns early if the records that it has
// read ahead become stale.
func (f *follower) readLog(ctx context.Context, view bufferView) (idle bool, err error) {
	token := f.log.Hub.copies.Token() // becomes stale when the records read from now on may have been erased
	first := true
	for page, err := range f.log.Reader.Pages(ctx, f.key, f.cursor) {
		if f.cursorMayBeLost(view) || errors.As(err, new(*evtlog.BeyondEndError)) {
			if cursorErr := f.checkCursor(ctx, view); cursorErr != nil {
				return false, cursorErr
			}
		}
		if to, missing := logreader.MissingTo(err); missing && f.cursor.Less(to) && !f.completeThrough.Less(to) {
			f.cursor, f.recentIDs = to, nil
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if first {
			token = token.Renewed()
			first = false
		} else if !token.Fresh() {
			return false, nil
		}
		if all, err := f.emit(page, token); !all {
			return false, err
		}
	}
	f.failures = 0
	f.readTo = view.top
	f.readGeneration = view.generation
	// The log has been read to its end. Wait for a change, unless the buffer may contain the next records.
	bufferIsBehind := !view.running || view.top.Less(f.position())
	return bufferIsBehind, nil
}

// emit delivers a page and advances the cursor. It skips an empty page if the receiver already
// knows that it is up to date. all reports whether every record was delivered.
func (f *follower) emit(page logreader.Page, token staleness.Token) (all bool, err error) {
	if len(page.Records) == 0 && f.upToDate {
		return true, nil
	}
	n, ok := f.receiver.deliver(page, token)
	if !ok {
		return false, errLoopEnded
	}
	if n > 0 {
		for _, r := range page.Records[max(0, n-maxRecentIDs):n] {
			f.recentIDs = append(f.recentIDs, r.ID)
		}
		f.recentIDs = slices.Delete(f.recentIDs, 0, max(0, len(f.recentIDs)-maxRecentIDs))
		f.cursor = page.Records[n-1].ID
		f.completeThrough = evtid.Later(f.completeThrough, f.cursor)
	}
	all = n == len(page.Records)
	f.upToDate = page.UpToDate && all
	return all, nil
}

// handleError yields err, and then either moves the cursor past the missing records or waits before
// the next attempt. It returns false if the sequence has ended.
func (f *follower) handleError(ctx context.Context, err error) bool {
	if !f.receiver.report(err) {
		return false
	}
	if next, ok := continueAfter(err); ok {
		f.cursor = next
		f.readTo = evtid.ID{}
		f.upToDate = false
		f.recentIDs = slices.DeleteFunc(f.recentIDs, next.Less)
		return true
	}
	f.failures++
	return supervise.Wait(ctx, supervise.ReconnectDelay(f.failures-1)) == nil
}

// continueAfter returns the ID to continue after if err says that records are missing. ok
// is false for any other error.
func continueAfter(err error) (next evtid.ID, ok bool) {
	var gap *evtlog.GapError
	var beyond *evtlog.BeyondEndError
	switch {
	case errors.As(err, &gap):
		return gap.To, true
	case errors.As(err, &beyond):
		return beyond.End(), true
	}
	return evtid.ID{}, false
}

// hasEnded reports whether ctx has ended or the stream has closed. It checks the deadline and the
// stream directly, because ctx is cancelled slightly later.
func (f *follower) hasEnded(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || f.log.Open.Err() != nil || ok && !time.Now().Before(deadline)
}

// cursorMayBeLost reports whether the record at the cursor may have disappeared. Comparing the cursor
// with the end of the log is not enough, since new records may have been appended on either side of it.
func (f *follower) cursorMayBeLost(view bufferView) bool { return f.history(view) != f.verifiedIn }

// checkCursor returns a *evtlog.BeyondEndError if the record at the cursor was lost.
func (f *follower) checkCursor(ctx context.Context, view bufferView) error {
	current := f.history(view)
	newest, others, err := f.newestYielded(ctx)
	if err != nil {
		return err
	}
	lost := !newest.IsZero() && newest != f.cursor
	if lost && !others && f.log.Archive != nil {
		// Distinguish loss from erasure. An erasure moves all archived records to the bucket, so
		// only a record above the archive's floor can have been lost.
		floor, err := f.log.Archive.Floor(ctx, f.log.Redis.Stream())
		if err != nil {
			return fmt.Errorf("cannot follow %s: checking whether record %s was lost or erased: %w", f.log.Redis.Stream(), f.cursor, err)
		}
		lost = floor.Dropped.Less(f.cursor)
	}
	if lost {
		return &evtlog.BeyondEndError{Stream: f.log.Redis.Stream(), Cursor: f.cursor, Last: newest}
	}
	f.verifiedIn = current
	return nil
}

// newestYielded returns the ID of the newest yielded record that is still in the log, or zero if
// there is none. A record that is older than all of recentIDs counts as yielded. others reports
// whether the log contains records between that record and the cursor.
func (f *follower) newestYielded(ctx context.Context) (newest evtid.ID, others bool, err error) {
	if len(f.recentIDs) == 0 {
		return evtid.ID{}, false, nil
	}
	for rec, err := range f.log.Reader.ReadKey(ctx, f.key, evtlog.Window{To: f.cursor, Reverse: true}) {
		if errors.Is(err, evtlog.ErrGap) || f.log.Archive == nil && errors.Is(err, evtlog.ErrUnreachable) {
			break // trimmed
		}
		if err != nil {
			return evtid.ID{}, false, err
		}
		if _, yielded := slices.BinarySearchFunc(f.recentIDs, rec.ID, evtid.ID.Compare); yielded || rec.ID.Less(f.recentIDs[0]) {
			return rec.ID, others, nil
		}
		others = true
	}
	return evtid.ID{}, others, nil
}

// pageLength returns how many of the records belong in the next page.
func pageLength(records []evtlog.Record) int {
	size := 0
	for i, r := range records {
		size += logreader.Footprint(r)
		if logreader.PageFull(i+1, size) {
			return i + 1
		}
	}
	return len(records)
}
