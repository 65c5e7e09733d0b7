package streamconsumer

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
)

// batcher combines the concurrent calls of the workers into calls of a batch handler. One batch runs at a time,
// and the deliveries that arrive in the meantime form the next batch. The worker that starts a batch calls the
// handler, while the other workers wait for its result.
type batcher struct {
	handle  evtlog.BatchHandler
	running sync.Mutex // held during handle
	mu      sync.Mutex
	open    *batch // still takes deliveries
}

type batch struct {
	deliveries []evtlog.Delivery
	contexts   []context.Context
	done       chan struct{}
	err        error
}

var errBatchPanicked = errors.New("batch handler panicked")

func (b *batcher) deliver(ctx context.Context, d evtlog.Delivery, companions []evtlog.Delivery) error {
	joined, first := b.join(ctx, d, companions)
	if !first {
		<-joined.done
		return joined.err
	}
	defer close(joined.done)
	b.running.Lock()
	defer b.running.Unlock()
	runtime.Gosched() // workers that have a delivery already can join
	b.mu.Lock()
	if b.open == joined {
		b.open = nil
	}
	b.mu.Unlock()
	joined.err = b.run(ctx, joined)
	return joined.err
}

// join adds a delivery to the open batch, or starts a batch. A retry always gets a batch of its own.
func (b *batcher) join(ctx context.Context, d evtlog.Delivery, companions []evtlog.Delivery) (joined *batch, first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	first = b.open == nil || d.Attempts > 1
	joined = b.open
	if first {
		joined = &batch{done: make(chan struct{}), err: errBatchPanicked}
	}
	if d.Attempts <= 1 {
		b.open = joined
	}
	joined.contexts = append(joined.contexts, ctx)
	joined.deliveries = append(joined.deliveries, d)
	joined.deliveries = append(joined.deliveries, companions...)
	return joined, first
}

func (b *batcher) run(ctx context.Context, closed *batch) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	for _, c := range closed.contexts {
		if c.Err() != nil {
			return context.Cause(c) // another member may have the record by now
		}
		defer context.AfterFunc(c, func() { cancel(context.Cause(c)) })()
	}
	slices.SortFunc(closed.deliveries, func(x, y evtlog.Delivery) int { return x.ID.Compare(y.ID) })
	err := b.handle(ctx, closed.deliveries)
	if _, dead := errors.AsType[*evtlog.DeadError](err); dead && len(closed.deliveries) > 1 {
		return errors.New(err.Error()) // retry the records one by one, because it is unknown which one is bad
	}
	return err
}

// With a batch handler in an ordered group, a delivery takes along the deliveries that are waiting behind
// it for the same key. These companions join the same batch and share its result, so that a busy key
// can fill a batch. Only first attempts can be companions, and each occupies a worker's slot. After a failure,
// the companions return to the front of their key and are retried one at a time.

// companions contains the deliveries that share the handler call of an earlier delivery.
type companions struct {
	deliveries []*delivery
	// handled is how many of the deliveries were passed to the handler. The worker writes it.
	handled int
}

// mayShare reports whether a delivery can be in one batch with others of its key.
func (d *delivery) mayShare() bool {
	return d.keyed && d.redriveItem == "" && d.attempts == 1 && !d.suspect && !d.lost
}

// takeCompanions attaches companions to a delivery that is starting, and leaves slots for the other
// ready keys. The caller must hold p.mu.
func (p *workers) takeCompanions(d *delivery, now time.Time) {
	if !p.batched || !d.mayShare() {
		return
	}
	for range p.size - p.occupied() - len(p.queue.ready) {
		queue := p.queue.keys.queues[d.key]
		if len(queue) == 0 || !queue[0].mayShare() || p.isStale(queue[0], now) {
			return
		}
		next := p.queue.keys.advance(d.key)
		next.started = now
		d.companions.deliveries = append(d.companions.deliveries, next)
		p.runningCompanions++
	}
}

// endCompanions ends a delivery's companions, or returns them to their key after a failure. keyFree
// is false if the batch succeeded but this member lost one of their records. The caller must hold
// p.mu.
func (p *workers) endCompanions(d *delivery) (keyFree bool) {
	attached := d.companions
	if len(attached.deliveries) == 0 {
		return true
	}
	d.companions = companions{}
	p.runningCompanions -= len(attached.deliveries)
	handled := attached.deliveries[:attached.handled]
	if !d.keepsKey() {
		p.ended = append(p.ended, handled...)
		p.queue.keys.prepend(d.key, attached.deliveries[attached.handled:])
		return !slices.ContainsFunc(handled, (*delivery).keepsKey)
	}
	interrupted := p.base.Err() != nil // stopping releases them without using an attempt
	for _, other := range handled {
		// Prepare the next attempt, which Redis counts when its handler starts.
		other.uncounted = !interrupted
		if !interrupted {
			other.attempts++
		}
	}
	p.queue.keys.prepend(d.key, attached.deliveries)
	return true
}

// describeCompanions returns a delivery's companions for the batch handler. It runs on a worker, and stops
// before the first companion whose attempt cannot be counted.
func (m *member) describeCompanions(ctx context.Context, d *delivery) []evtlog.Delivery {
	if len(d.companions.deliveries) == 0 {
		return nil
	}
	var further []evtlog.Delivery
	for _, next := range d.companions.deliveries {
		if next.uncounted {
			why := m.countAttempt(ctx, next)
			if why != "" {
				break
			}
		}
		m.countCall(next)
		further = append(further, m.describe(next))
	}
	d.companions.handled = len(further)
	return further
}
