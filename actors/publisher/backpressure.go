package publisher

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// Appends can be faster than the archiver, and Redis must keep each record until it is archived. So the
// writer takes no records from the queue while its backlog is too large. They wait there as they do
// for a slow server, and a stop sends them.
//
// The only sign of a working archiver is that the published watermark moves. So the archiver may run in
// any process, and neither its death nor an archive that hangs can block appends for good.

const (
	// checkInterval is the time between two checks of a large backlog.
	checkInterval = 50 * time.Millisecond
	// stalledChecks is how many intervals pass between two checks while no archiver works.
	stalledChecks = 20
	// lossChecks is how many intervals pass between two checks for a loss while appends wait.
	lossChecks = 10
)

// archiveProgress is what backpressure needs of the live stream. *redislog.Log implements it.
type archiveProgress interface {
	MaxMemory(ctx context.Context) (int64, error)
	Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error)
	PublishedWatermark(ctx context.Context) (evtid.ID, error)
	RequestArchiving(ctx context.Context) error
}

// backpressure pauses the queue while the backlog is too large. It is safe for concurrent use.
type backpressure struct {
	queue *queue
	// log is nil if appends never wait.
	log archiveProgress
	// hasArchive is true if this process has the archive. That of another process is recognised by its
	// published watermark.
	hasArchive bool
	interval   time.Duration

	mu      sync.Mutex
	backlog backlog
	// current is the pressure after the last change.
	current pressure
	// unchecked is true if records were added since the last check.
	unchecked bool
}

// add counts a committed flush. It reports whether the actor has to act on the new state.
func (b *backpressure) add(newest evtid.ID, bytes int) (changed bool) {
	if b.log == nil {
		return false
	}
	return b.update(func() {
		b.backlog.add(newest, bytes)
		b.unchecked = true
	})
}

// update calls change under the lock, and pauses or resumes the queue. It reports whether the result
// of needsCheck or err has changed.
func (b *backpressure) update(change func()) (changed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	before, neededCheck := b.current, b.needsCheckLocked()
	change()
	b.current = b.backlog.pressure()
	if (before == blocking) != (b.current == blocking) {
		b.queue.setPaused(b.current == blocking)
	}
	return (before >= behind) != (b.current >= behind) || neededCheck != b.needsCheckLocked()
}

// needsCheck reports whether watch has work. An idle stream without an archiver needs no check.
func (b *backpressure) needsCheck() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.needsCheckLocked()
}

func (b *backpressure) needsCheckLocked() bool {
	return b.current > stalled || b.current == stalled && b.unchecked
}

// err returns the reason why the publisher is degraded, or nil.
func (b *backpressure) err() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.current < behind {
		return nil
	}
	return fmt.Errorf("%w of %s: appends wait once %d MB are not archived; append more slowly, or give the archive more CPU and a faster disk",
		errArchiverBehind, b.queue.stream, b.backlog.limit/1e6)
}

// watch checks the backlog for as long as that is needed, or until ctx ends. It calls changed as add reports it.
func (b *backpressure) watch(ctx context.Context, changed func()) {
	b.readLimit(ctx)
	for checks := 1; b.needsCheck(); checks++ {
		isNew := b.check(ctx)
		if checks%lossChecks == 0 && b.pressure() == blocking {
			forgotten := b.forgetLost(ctx)
			isNew = isNew || forgotten
		}
		if isNew {
			changed()
		}
		pause := b.interval
		switch b.pressure() {
		case relaxed:
			return
		case stalled:
			pause *= stalledChecks
		default:
			_ = b.log.RequestArchiving(ctx) // otherwise the archiver begins with its next pass
		}
		if supervise.Wait(ctx, pause) != nil {
			return
		}
	}
}

func (b *backpressure) pressure() pressure {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.current
}

// readLimit sets the limit of the backlog. After an error it is that of a server without a memory limit.
func (b *backpressure) readLimit(ctx context.Context) {
	maxMemory, _ := b.log.MaxMemory(ctx)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.backlog.limit = backlogLimit(maxMemory)
}

// check compares the backlog with the published watermark. Its result is that of update.
func (b *backpressure) check(ctx context.Context) (changed bool) {
	published, err := b.log.PublishedWatermark(ctx)
	return b.update(func() {
		b.unchecked = false
		switch {
		case err != nil: // other components report it
			b.backlog.observe(b.backlog.published)
		case published.IsZero() && !b.hasArchive:
			b.backlog.removeThrough(evtid.Max)
		default:
			b.backlog.observe(published)
		}
	})
}

// forgetLost empties the backlog if Redis has none of its records: no watermark would ever reach them.
// Its result is that of update.
func (b *backpressure) forgetLost(ctx context.Context) (changed bool) {
	b.mu.Lock()
	published, newest := b.backlog.published, b.backlog.newest()
	b.mu.Unlock()
	page, _, err := b.log.Page(ctx, published, evtid.Max, 1)
	if err != nil || len(page) > 0 { // other components report an error
		return false
	}
	return b.update(func() { b.backlog.removeThrough(newest) })
}

const (
	// maxBacklog is the backlog at which appends wait. With the flushes in flight, and the archived
	// records that wait for the next trim, Redis then has less than 256 MB beside the retention.
	maxBacklog = 200_000_000
	// minBacklog is the lowest limit, on a server with little memory.
	minBacklog = 16_000_000
	// partBytes is the size up to which flushes are counted together.
	partBytes = 256 << 10
	// stalledAfter is the number of checks without a new watermark after which the archiver counts as
	// away. They take ten seconds, which is more than the archiver waits for one reply of the archive.
	stalledAfter = 200
)

// backlogLimit returns the backlog at which appends wait, for the memory limit of the server. Zero is no limit.
func backlogLimit(maxMemory int64) int {
	if maxMemory == 0 {
		return maxBacklog
	}
	return int(min(max(maxMemory/4, minBacklog), maxBacklog))
}

// pressure is the effect of a backlog on the appends.
type pressure uint8

const (
	// relaxed: the backlog is too small to be checked.
	relaxed pressure = iota
	// stalled: the backlog is large, but no archiver works. Appends continue.
	stalled
	// rising: the archiver has to work now.
	rising
	// behind: the publisher is degraded.
	behind
	// blocking: appends wait.
	blocking
)

// backlog counts the bytes that this process has appended to a stream above the published watermark.
// It does no I/O. The zero value is empty.
type backlog struct {
	parts []backlogPart
	bytes int
	// limit is the result of backlogLimit. It is zero until the server was asked.
	limit int
	// excess is added to limit after an outage of the archive. It shrinks by half of each archived
	// byte, so appends continue at half the archiver's speed while it catches up.
	excess int
	// published is the watermark of the last check, and unchanged the number of checks that found it again.
	published evtid.ID
	unchanged int
	// wasBehind is true from half the limit until the backlog is small again, so that health does not flap.
	wasBehind bool
}

// backlogPart is some flushes, up to the record newest.
type backlogPart struct {
	newest evtid.ID
	bytes  int
}

// add counts a flush.
func (b *backlog) add(newest evtid.ID, bytes int) {
	if len(b.parts) == 0 || b.parts[len(b.parts)-1].bytes >= partBytes {
		b.parts = append(b.parts, backlogPart{})
	}
	last := &b.parts[len(b.parts)-1]
	last.newest = newest
	last.bytes += bytes
	b.bytes += bytes
	if b.limit > 0 && b.bytes >= b.limit/2 {
		b.wasBehind = true
	}
}

// observe takes the published watermark of a check.
func (b *backlog) observe(published evtid.ID) {
	if published == b.published {
		b.unchanged++
	} else {
		if b.unchanged >= stalledAfter {
			b.excess = max(b.bytes-b.limit, 0)
		}
		b.published, b.unchanged = published, 0
	}
	b.removeThrough(published)
}

// removeThrough removes the records up to an id.
func (b *backlog) removeThrough(id evtid.ID) {
	n, removed := 0, 0
	for n < len(b.parts) && !id.Less(b.parts[n].newest) {
		removed += b.parts[n].bytes
		n++
	}
	b.parts = slices.Delete(b.parts, 0, n)
	b.bytes -= removed
	b.excess = max(b.excess-removed/2, 0)
	if b.isSmall() {
		b.excess, b.unchanged, b.wasBehind = 0, 0, false
	}
}

// newest returns the id of the newest record, or the zero ID if the backlog is empty.
func (b *backlog) newest() evtid.ID {
	if len(b.parts) == 0 {
		return evtid.ID{}
	}
	return b.parts[len(b.parts)-1].newest
}

func (b *backlog) isSmall() bool { return b.bytes < max(b.limit, minBacklog)/8 }

func (b *backlog) pressure() pressure {
	switch {
	case b.isSmall():
		return relaxed
	case b.unchanged >= stalledAfter:
		return stalled
	case b.limit > 0 && b.bytes >= b.limit+b.excess, b.limit == 0 && b.bytes >= maxBacklog:
		return blocking
	case b.wasBehind:
		return behind
	}
	return rising
}
