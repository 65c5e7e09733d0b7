package publisher

import (
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/serverclock"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

const (
	// clockInterval is the time between readings of the Redis clock while records are being appended.
	clockInterval = time.Second
	// maxClockLead limits the result of clockLead.
	maxClockLead = 16 // ms
)

// idAllocator generates ascending record IDs from the Redis clock and the process's writer number.
type idAllocator struct {
	stream evtlog.StreamName
	cfg    *Config
	clock  serverclock.Clock
	minter evtid.Minter
	// reserved confines the IDs to a range that the archive has granted.
	reserved reservedIDs
	// ms and number are the timestamp, in Unix milliseconds, and the writer number that are leased
	// for the current flush.
	ms     int64
	number int
	// lastClockRead is when the Redis clock was last read, in Unix milliseconds of that clock.
	lastClockRead int64
	// overtakes counts how many times in a row another process appended a higher ID first. If
	// topIsStale is true, catchUp must be called before the next ID is generated.
	overtakes  int
	topIsStale bool
}

// tryLease chooses the timestamp and the writer number for the next flush. It returns false if the
// number's lease must be renewed first.
func (a *idAllocator) tryLease() bool { return a.tryLeaseAt(a.now()) }

func (a *idAllocator) now() int64 { return a.clock.Now().UnixMilli() + clockLead(a.overtakes) }

func (a *idAllocator) tryLeaseAt(now int64) bool {
	number, ms, ok := a.cfg.Number.Reserve(now)
	if ok {
		a.ms, a.number = ms, number
	}
	return ok
}

// lease is like tryLease, but renews the lease if necessary.
func (a *idAllocator) lease(ctx context.Context) error {
	now := a.now()
	leased := a.tryLeaseAt(now)
	if leased {
		return nil
	}
	if err := a.cfg.Number.Renew(ctx); err != nil {
		return fmt.Errorf("cannot renew the writer number: %w", err)
	}
	leased = a.tryLeaseAt(now)
	if !leased {
		return fmt.Errorf("the writer number is not valid at %s", time.UnixMilli(now))
	}
	return nil
}

// nextMilli returns the lowest timestamp that the next ID can have.
func (a *idAllocator) nextMilli() int64 { return max(a.ms, a.minter.Last().UnixMilli()) }

// isReserved reports whether the archive has granted the IDs of the next flush.
func (a *idAllocator) isReserved() bool { return a.reserved.covers(a.number, a.nextMilli()) }

func (a *idAllocator) reserve(ctx context.Context) error {
	return a.reserved.extend(ctx, a.number, a.nextMilli())
}

func (a *idAllocator) release(ctx context.Context) { a.reserved.release(ctx, a.minter.Last()) }

func (a *idAllocator) next() (evtid.ID, error) {
	number, ms := a.reserved.confine(a.number, a.ms)
	id, err := a.minter.Mint(ms, number)
	if err != nil {
		return evtid.ID{}, err
	}
	return id, a.reserved.check(id)
}

func (a *idAllocator) nextIsConsecutive() bool {
	number, ms := a.reserved.confine(a.number, a.ms)
	return a.minter.NextIsConsecutive(ms, number)
}

// assignAtomic assigns an ID to each record of an atomic append, and returns the last ID. The IDs are
// consecutive, so that package httpclient can derive all of them from the last.
func (a *idAllocator) assignAtomic(records []evtlog.Record) (evtid.ID, error) {
	number, ms := a.reserved.confine(a.number, a.ms)
	if err := wire.MintAtomic(&a.minter, ms, number, records); err != nil {
		return evtid.ID{}, err
	}
	last := records[len(records)-1].ID
	return last, a.reserved.check(last)
}

// startAbove makes all later IDs higher than id.
func (a *idAllocator) startAbove(id evtid.ID) { a.minter.Advance(id) }

func (a *idAllocator) isFromOtherWriter(id evtid.ID) bool {
	number, _ := a.reserved.confine(a.number, a.ms)
	return a.minter.Last().Less(id) || id.Node() != number
}

// catchUp continues above the stream's highest ID after a record was overtaken.
func (a *idAllocator) catchUp(ctx context.Context, top evtid.ID) {
	a.startAbove(top)
	a.topIsStale = false
	a.overtakes++
	if a.minter.Last().UnixMilli() >= a.clock.Now().UnixMilli() {
		// Wait for the clock, so that competing writers do not push the IDs into the future.
		_ = supervise.Wait(ctx, time.Millisecond)
	}
}

// clockLead returns how many milliseconds ahead of the clock to generate IDs after the given number
// of consecutive overtakes. The lead keeps a writer with a slow connection from starving.
func clockLead(overtakes int) int64 {
	if overtakes < 2 {
		return 0
	}
	return min(int64(1)<<min(overtakes-1, 10), maxClockLead)
}

func (a *idAllocator) hasReadClock() bool { return a.lastClockRead != 0 }

// clockDue reports whether the Redis clock must be read again. It never becomes true while the
// stream is idle, because only a flush advances a.ms.
func (a *idAllocator) clockDue() bool { return a.ms-a.lastClockRead >= clockInterval.Milliseconds() }

// noteClockRequest keeps clockDue false while the reply is outstanding.
func (a *idAllocator) noteClockRequest() { a.lastClockRead = a.ms }

func (a *idAllocator) observeClock(server, sent time.Time) {
	jumped := a.clock.Observe(server, sent, time.Now())
	if jumped {
		a.cfg.Logger.Warn("ignoring jump of the Redis clock", "stream", a.stream, "reported", server, "expected", a.clock.Now())
	}
	a.lastClockRead = a.clock.Now().UnixMilli()
}
