package memory

import (
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
)

// Idempotency keys cannot be evicted, so a stream must not take the memory that other streams will need.
// Equal shares would waste most of that memory, because few streams are busy. Instead, a queue (a namespace
// of streams) may use 7/8 of what the other queues leave free, and a stream may use 7/8 of what the other
// streams leave free of its queue's share. As idempotency keys expire, the shares of busy streams become
// equal. A client that creates many streams can exhaust only the share of their queue. Network switches
// share their buffers in this way (Choudhury and Hahne, "Dynamic queue length thresholds", 1998).

// bytesPerKey is the estimated size of an idempotency key that has not been measured yet.
const bytesPerKey = 350

// keyUsage is the memory of the idempotency keys in bytes.
type keyUsage struct {
	total      int64
	byQueue    map[string]int64
	byStream   map[evtlog.StreamName]int64
	measuredAt time.Time
}

func newKeyUsage(measured map[evtlog.StreamName]int64) *keyUsage {
	u := &keyUsage{byQueue: map[string]int64{}, byStream: map[evtlog.StreamName]int64{}, measuredAt: time.Now()}
	for stream, bytes := range measured {
		u.add(stream, bytes)
	}
	return u
}

func (u *keyUsage) add(stream evtlog.StreamName, bytes int64) {
	u.total += bytes
	u.byQueue[stream.Queue()] += bytes
	u.byStream[stream] += bytes
}

// share returns how much a stream may use, if all streams together may use pool bytes.
func (u *keyUsage) share(stream evtlog.StreamName, pool int64) int64 {
	queue := u.byQueue[stream.Queue()]
	otherQueues, otherStreams := u.total-queue, queue-u.byStream[stream]
	queueShare := (pool - otherQueues) / 8 * 7
	return max(queueShare-otherStreams, 0) / 8 * 7
}

// CheckKeyShare returns [evtlog.ErrOverloaded] if the stream has no room for a new idempotency key. It does
// not wait, because the next idempotency key may expire only minutes later. It reserves nothing, so the
// appends in progress can exceed the share.
func (b *Budget) CheckKeyShare(stream evtlog.StreamName) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	share := b.keys.share(stream, b.limit.idempotencyKeys())
	if b.keys.byStream[stream] < share {
		return nil
	}
	if time.Since(b.keys.measuredAt) >= retryInterval { // only a measurement notices expired keys
		b.requestMeasurement()
	}
	return fmt.Errorf("%w: the stream's idempotency keys fill their share of the in-process Redis, which is %.1f MB; slow down and try again, shorten IdempotencyWindow, or give the process more memory",
		evtlog.ErrOverloaded, float64(share)/megabyte)
}

// CountKey accounts for a new idempotency key until the next measurement.
func (b *Budget) CountKey(stream evtlog.StreamName) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.keys.add(stream, bytesPerKey)
}

// setKeyUsage replaces the estimate of the idempotency keys by a measurement.
func (b *Budget) setKeyUsage(measured map[evtlog.StreamName]int64) {
	keys := newKeyUsage(measured)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.keys = keys
}
