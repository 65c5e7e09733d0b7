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

// Redis must keep each record until the record is archived, so appends that outpace the archiver
// would exhaust its memory. The publisher therefore tracks its backlog, the bytes that it has
// appended but that are not archived yet. While the backlog is too large, the writer takes no
// records from the queue, except during a stop.
//
// Progress is measured only by the published watermark: the ID of the newest archived record, which
// the archiver stores in Redis. The archiver can therefore run in any process. If the watermark
// stops advancing, backpressure is lifted, so that an archive outage does not block appends
// forever.

const (
	// checkInterval is the time between two checks of a large backlog.
	checkInterval = 50 * time.Millisecond
	// stalledIntervalFactor multiplies the interval while archiving is stalled.
	stalledIntervalFactor = 20
	// While appends are blocked, one in checksPerLossCheck checks also tests whether Redis has lost
	// the backlog.
	checksPerLossCheck = 10
)

// archiveProgress is the part of *redislog.Log that backpressure uses.
type archiveProgress interface {
	MaxMemory(ctx context.Context) (int64, error)
	Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error)
	PublishedWatermark(ctx context.Context) (evtid.ID, error)
	RequestArchiving(ctx context.Context) error
}

// backpressure pauses the queue while the backlog is too large. It is safe for concurrent use.
type backpressure struct {
	queue *queue
	// log is nil if backpressure is disabled.
	log archiveProgress
	// hasArchive is true if this process has opened the archive. Otherwise only a non-zero
	// published watermark shows that the stream is archived.
	hasArchive bool
	interval   time.Duration

	mu      sync.Mutex
	backlog backlog
	// level caches backlog.pressure() as of the last update.
	level pressure
	// hasNewRecords is true if records were added since the last check.
	hasNewRecords bool
}

// add adds a committed flush to the backlog, and reports whether the actor must be notified.
func (b *backpressure) add(newest evtid.ID, bytes int) (changed bool) {
	if b.log == nil {
		return false
	}
	return b.update(func() {
		b.backlog.add(newest, bytes)
		b.hasNewRecords = true
	})
}

// update calls change under the lock, and pauses or resumes the queue. It reports whether the result
// of needsCheck or err has changed.
func (b *backpressure) update(change func()) (changed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	before, neededCheck := b.level, b.needsCheckLocked()
	change()
	b.level = b.backlog.pressure()
	if (before == blocking) != (b.level == blocking) {
		b.queue.setPaused(b.level == blocking)
	}
	return (before >= behind) != (b.level >= behind) || neededCheck != b.needsCheckLocked()
}

// needsCheck reports whether watch must run. While archiving is stalled, only new records cause a
// check, so that an idle stream sends no commands.
func (b *backpressure) needsCheck() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.needsCheckLocked()
}

func (b *backpressure) needsCheckLocked() bool {
	return b.level > stalled || b.level == stalled && b.hasNewRecords
}

// err returns the reason why the publisher is degraded, or nil.
func (b *backpressure) err() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.level < behind {
		return nil
	}
	return fmt.Errorf("%w to %s: backpressure applies at %d MB of unarchived records; append more slowly, or give the archive more CPU and a faster disk",
		errArchiverBehind, b.queue.stream, b.backlog.limit/1e6)
}

// watch polls the published watermark until needsCheck is false or ctx ends. It calls onChange
// whenever the result of needsCheck or err changes.
func (b *backpressure) watch(ctx context.Context, onChange func()) {
	b.readLimit(ctx)
	for checks := 1; b.needsCheck(); checks++ {
		stateChanged := b.check(ctx)
		if checks%checksPerLossCheck == 0 && b.pressure() == blocking {
			forgotten := b.forgetLost(ctx)
			stateChanged = stateChanged || forgotten
		}
		if stateChanged {
			onChange()
		}
		delay := b.interval
		switch b.pressure() {
		case relaxed:
			return
		case stalled:
			delay *= stalledIntervalFactor
		default:
			_ = b.log.RequestArchiving(ctx) // if this fails, the archiver's next cycle does the work
		}
		if supervise.Wait(ctx, delay) != nil {
			return
		}
	}
}

func (b *backpressure) pressure() pressure {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.level
}

// readLimit derives the backlog's limit from Redis's maxmemory. If that cannot be read, the limit
// is maxBacklog.
func (b *backpressure) readLimit(ctx context.Context) {
	maxMemory, _ := b.log.MaxMemory(ctx)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.backlog.limit = backlogLimit(maxMemory)
}

// check removes the archived records from the backlog, and returns the result of update.
func (b *backpressure) check(ctx context.Context) (changed bool) {
	published, err := b.log.PublishedWatermark(ctx)
	return b.update(func() {
		b.hasNewRecords = false
		switch {
		case err != nil: // counts as no progress; other actors report Redis errors
			b.backlog.observe(b.backlog.published)
		case published.IsZero() && !b.hasArchive:
			b.backlog.removeThrough(evtid.Max)
		default:
			b.backlog.observe(published)
		}
	})
}

// forgetLost empties the backlog if Redis has lost all unarchived records, because the watermark
// would never reach them. It returns the result of update.
func (b *backpressure) forgetLost(ctx context.Context) (changed bool) {
	b.mu.Lock()
	published, newest := b.backlog.published, b.backlog.newest()
	b.mu.Unlock()
	page, _, err := b.log.Page(ctx, published, evtid.Max, 1)
	if err != nil {
		return false // other actors report Redis errors
	}
	if len(page) > 0 {
		return false
	}
	return b.update(func() { b.backlog.removeThrough(newest) })
}

const (
	// maxBacklog is the default backlog, in bytes, at which appends block. Including flushes in
	// flight and archived records that await the next trim, Redis then stores less than 256 MB
	// beyond what the retention policy keeps.
	maxBacklog = 200_000_000
	// minBacklog is the lowest limit, on a server with little memory.
	minBacklog = 16_000_000
	// partBytes is the size up to which consecutive flushes are merged into one backlogPart.
	partBytes = 256 << 10
	// stalledAfter is the number of checks without a new watermark after which archiving counts as
	// stalled. These checks take ten seconds, which exceeds the archiver's timeout for one request
	// to the archive.
	stalledAfter = 200
)

// backlogLimit returns the backlog, in bytes, at which appends block. maxMemory is Redis's memory
// limit, or zero if Redis has none.
func backlogLimit(maxMemory int64) int {
	if maxMemory == 0 {
		return maxBacklog
	}
	return int(min(max(maxMemory/4, minBacklog), maxBacklog))
}

// pressure describes how the backlog affects appends. The levels are ordered.
type pressure uint8

const (
	// relaxed means that the backlog is too small to need monitoring.
	relaxed pressure = iota
	// stalled means that the backlog is large but archiving makes no progress. Appends continue.
	stalled
	// rising means that the publisher asks the archiver to run immediately.
	rising
	// behind means that the publisher also reports itself as degraded.
	behind
	// blocking means that new records also wait in the queue.
	blocking
)

// backlog counts the bytes that this process has appended to a stream above the published watermark.
// It does no I/O. The zero value is empty.
type backlog struct {
	parts []backlogPart
	bytes int
	// limit is the result of backlogLimit, or zero until readLimit has run.
	limit int
	// excess temporarily raises limit after an archive outage. It shrinks by one byte for every two
	// archived bytes, so appends continue at half the archiver's speed while the archiver catches
	// up.
	excess int
	// published is the watermark at the last check, and checksWithoutProgress counts the
	// consecutive checks that found the same watermark.
	published             evtid.ID
	checksWithoutProgress int
	// wasBehind is set at half the limit and cleared only when the backlog is small again, so that
	// health does not flap.
	wasBehind bool
}

// backlogPart stores the newest ID and the total size of consecutive flushes.
type backlogPart struct {
	newest evtid.ID
	bytes  int
}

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

// observe updates the backlog with the published watermark that a check has read.
func (b *backlog) observe(published evtid.ID) {
	if published == b.published {
		b.checksWithoutProgress++
	} else {
		if b.checksWithoutProgress >= stalledAfter {
			b.excess = max(b.bytes-b.limit, 0)
		}
		b.published, b.checksWithoutProgress = published, 0
	}
	b.removeThrough(published)
}

// removeThrough removes the parts that end at or below id.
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
		b.excess, b.checksWithoutProgress, b.wasBehind = 0, 0, false
	}
}

// newest returns the ID of the newest record, or the zero ID if the backlog is empty.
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
	case b.checksWithoutProgress >= stalledAfter:
		return stalled
	case b.limit > 0 && b.bytes >= b.limit+b.excess, b.limit == 0 && b.bytes >= maxBacklog:
		return blocking
	case b.wasBehind:
		return behind
	}
	return rising
}
