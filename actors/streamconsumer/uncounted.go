package streamconsumer

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// A read counts the delivery of a new entry. The pending entries of an ordered group, the items of
// a redrive queue, suspects and last attempts can wait long, so their delivery is counted when the
// handler begins.

// countAttempt counts a delivery that no read has counted. It runs on a worker, and returns why
// the handler must not be called, or the zero value.
func (m *member) countAttempt(ctx context.Context, d *delivery) notCalled {
	if m.exhausted(d) {
		return noAttemptLeft
	}
	owned, err := m.countAtServer(ctx, d)
	if owned {
		m.cfg.Positions.StoreAttempts(ctx, d.entry.ID)
	}
	switch {
	case err != nil:
		return notCounted
	case !owned || m.lease.check(time.Now()) != nil:
		return notOwned
	}
	return ""
}

func (m *member) countAtServer(ctx context.Context, d *delivery) (owned bool, err error) {
	if d.item != "" {
		return m.redrives.countAttempt(ctx, d.item)
	}
	return m.ports.log.CountDelivery(ctx, m.cfg.Group, m.name(), d.entry.ID)
}

// notCalled is the result of a delivery whose handler was not called.
type notCalled string //nolint:errname // it never leaves the package

const (
	noAttemptLeft notCalled = "no attempt is left"
	notCounted    notCalled = "redis has not counted the attempt"
	notOwned      notCalled = "the entry is not this member's"
)

func (n notCalled) Error() string { return string(n) }

// handlerCalled reports whether the attempt of an ended delivery has taken place.
func (d *delivery) handlerCalled() bool {
	_, skipped := errors.AsType[notCalled](d.err)
	return !skipped
}

// finishNotCalled ends a delivery whose handler was not called.
func (m *member) finishNotCalled(d *delivery, why notCalled) {
	switch {
	case d.lost || why == notOwned:
		m.abandon(d)
	case why == notCounted && !d.keyed:
		m.scan.want(spanOf([]evtid.ID{d.entry.ID}))
	case why == notCounted:
		m.workers.park(*d, time.Now().Add(confirmPause))
	default:
		m.deadLetterExhausted(d)
	}
}

// abandon ends a delivery whose entry was lost. In an ordered group its key waits for the next pass.
func (m *member) abandon(d *delivery) {
	if m.cfg.Ordered {
		m.scan.restart()
	} else {
		m.workers.unblock(d)
	}
}
