package archivetest

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
)

// The steps of MemoryLive, one before each command to a real server. BeforePublished is
// between the two commands of Page: the server may run commands of other clients there,
// although both are in one pipeline.
const (
	BeforeInfo      Step = "before XINFO STREAM"
	BeforeRemoved   Step = "before XINFO STREAM for what was removed"
	BeforeRange     Step = "before XRANGE"
	BeforePublished Step = "before GET of the published watermark"
	BeforeReverse   Step = "before XREVRANGE"
	AfterRead       Step = "after the last command of a read"
)

var _ logreader.Live = (*MemoryLive)(nil)

// MemoryLive is a fake Redis stream that implements logreader.Live. As in Redis, IDs only increase,
// a trim removes the oldest records but keeps the last ID, and the published watermark never
// decreases. The zero value is a stream that does not exist. It is safe for concurrent use.
type MemoryLive struct {
	hooked
	mu        sync.Mutex
	records   []evtlog.Record
	top       evtid.ID
	published evtid.ID
	removed   evtid.ID
	restarts  int64
}

// Append adds records at the end. The first ID that is not above the top is
// evtlog.ErrNonMonotonic; the records before it stay.
func (l *MemoryLive) Append(records ...evtlog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range records {
		if !l.top.Less(r.ID) {
			return &evtlog.NonMonotonicError{ID: r.ID, Top: l.top}
		}
		l.records = append(l.records, clone(r))
		l.top = r.ID
	}
	return nil
}

// Publish publishes the watermark w, unless a higher one is published already.
func (l *MemoryLive) Publish(w evtid.ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.published.Less(w) {
		l.published = w
	}
}

// DropPublished removes the published watermark.
func (l *MemoryLive) DropPublished() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.published = evtid.ID{}
}

// TrimThrough removes every record up to and including id, and returns how many.
func (l *MemoryLive) TrimThrough(id evtid.ID) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.above(id)
	if n > 0 {
		l.removed = l.records[n-1].ID
	}
	// The backing array is left alone: a page may still show it.
	l.records = l.records[n:]
	return n
}

// Failover replaces the server by a replica that has only the records up to last, and an
// older published watermark.
func (l *MemoryLive) Failover(last, published evtid.ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.records = slices.Clip(l.records[:l.above(last)])
	l.top, l.published = last, published
	l.restarts++
}

// Restarts implements logreader.Live. It counts the calls of Failover.
func (l *MemoryLive) Restarts() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.restarts
}

// Records returns the records that are in the stream.
func (l *MemoryLive) Records() []evtlog.Record {
	l.mu.Lock()
	defer l.mu.Unlock()
	return page(l.records)
}

// Last implements logreader.Live.
func (l *MemoryLive) Last(ctx context.Context) (evtid.ID, error) {
	if err := l.at(ctx, BeforeInfo); err != nil {
		return evtid.ID{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.top, nil
}

// Removed implements logreader.Live. It is exact.
func (l *MemoryLive) Removed(ctx context.Context) (evtid.ID, error) {
	if err := l.at(ctx, BeforeRemoved); err != nil {
		return evtid.ID{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.removed, nil
}

// Page implements logreader.Live.
func (l *MemoryLive) Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error) {
	if err := checkPage(n); err != nil {
		return nil, evtid.ID{}, err
	}
	if err := l.at(ctx, BeforeRange); err != nil {
		return nil, evtid.ID{}, err
	}
	records := l.span(after, to)
	records = page(records[:min(n, len(records))])
	if err := l.at(ctx, BeforePublished); err != nil {
		return nil, evtid.ID{}, err
	}
	l.mu.Lock()
	published := l.published
	l.mu.Unlock()
	return records, published, l.at(ctx, AfterRead)
}

// PageBefore implements logreader.Live.
func (l *MemoryLive) PageBefore(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, error) {
	if err := checkPage(n); err != nil {
		return nil, err
	}
	if err := l.at(ctx, BeforeReverse); err != nil {
		return nil, err
	}
	records := l.span(after, to)
	records = page(records[max(0, len(records)-n):])
	slices.Reverse(records)
	return records, l.at(ctx, AfterRead)
}

// KeyPage implements logreader.Live.
func (l *MemoryLive) KeyPage(ctx context.Context, key string, w evtlog.Window, skipArchived bool) ([]evtlog.Record, evtid.ID, error) {
	records := slices.DeleteFunc(page(l.span(w.After, w.To)), func(r evtlog.Record) bool { return r.Key() != key })
	if w.Reverse {
		slices.Reverse(records)
	}
	_, published, err := l.Page(ctx, w.After, w.To, 1)
	if skipArchived && w.After.Less(published) {
		return nil, published, err
	}
	return records[:min(w.Limit, len(records))], published, err
}

func checkPage(n int) error {
	if n <= 0 {
		return fmt.Errorf("archivetest: a page of %d records was asked for; it must be positive", n)
	}
	return nil
}

func (l *MemoryLive) span(after, to evtid.ID) []evtlog.Record {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := l.above(after)
	return l.records[i:max(i, l.above(to))]
}

// above returns the index of the first record above id. The caller holds mu.
func (l *MemoryLive) above(id evtid.ID) int {
	return sort.Search(len(l.records), func(i int) bool { return id.Less(l.records[i].ID) })
}

// page copies records for a receiver.
func page(records []evtlog.Record) []evtlog.Record {
	out := make([]evtlog.Record, len(records))
	for i, r := range records {
		out[i] = clone(r)
		out[i].Source = evtlog.Live
	}
	return out
}

// Hole returns the zero ID: no archiver marks the losses of this stream.
func (l *MemoryLive) Hole(context.Context) (evtid.ID, error) { return evtid.ID{}, nil }

// WholeAbove implements logreader.Live. Only Failover leaves a hole, and Restarts shows that.
func (l *MemoryLive) WholeAbove(context.Context) (id evtid.ID, known bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return id, !l.published.IsZero(), nil
}
