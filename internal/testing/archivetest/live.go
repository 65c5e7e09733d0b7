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
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// The steps of MemoryLive, one before each command to a real server. BeforePublished is
// between the two commands of ReadPage: the server may run commands of other clients there,
// although both are in one pipeline.
const (
	BeforeInfo      Step = "before XINFO STREAM"
	BeforeRemoved   Step = "before XINFO STREAM for what was removed"
	BeforeRange     Step = "before XRANGE"
	BeforePublished Step = "before the epoch check"
	BeforeReverse   Step = "before XREVRANGE"
	AfterRead       Step = "after the last command of a read"
)

var (
	_ logreader.Live     = (*MemoryLive)(nil)
	_ logreader.Recovery = (*MemoryLive)(nil)
)

// MemoryLive is a fake Redis stream with its recovery. As in Redis, IDs only increase,
// a trim removes the oldest records but keeps the last ID, and the published watermark never
// decreases. The zero value is a stream that does not exist. It is safe for concurrent use.
type MemoryLive struct {
	hooked
	mu        sync.Mutex
	records   []evtlog.Record
	top       evtid.ID
	published evtid.ID
	removed   evtid.ID
	commit    bool
	epoch     int
	// recoverTo is the watermark that the next recovery publishes, or nil if the stream is ready.
	recoverTo *evtid.ID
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
		l.removed = evtid.Later(l.removed, l.records[n-1].ID)
	}
	// The backing array is left alone: a page may still show it.
	l.records = l.records[n:]
	return n
}

// Failover replaces the server by a replica that has only the records up to last, and an
// older published watermark. archived is the archive's watermark.
func (l *MemoryLive) Failover(last, published, archived evtid.ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.records = slices.Clip(l.records[:l.above(last)])
	l.top, l.published = last, published
	l.recoverTo = &archived
}

// SetCommit begins an epoch with Commit durability.
func (l *MemoryLive) SetCommit() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.commit = true
	l.epoch++
}

// HasArchive implements logreader.Recovery.
func (l *MemoryLive) HasArchive(redislog.State) bool { return true }

// AwaitReadable implements logreader.Recovery. It treats every failover as a divergence.
func (l *MemoryLive) AwaitReadable(context.Context) (redislog.State, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w := l.recoverTo; w != nil {
		l.top, l.published, l.removed = evtid.Later(l.top, *w), *w, *w
		l.recoverTo = nil
		l.epoch++
	}
	return l.state(), nil
}

// state returns the result of the epoch check. The caller holds mu.
func (l *MemoryLive) state() redislog.State {
	s := redislog.State{Phase: redislog.Checking, Published: l.published, Trimmed: l.removed, Settings: redislog.Settings{Commit: l.commit}}
	if l.recoverTo == nil {
		s.Phase, s.Epoch = redislog.Ready, fmt.Sprint(l.epoch)
	}
	return s
}

// Records returns the records that are in the stream.
func (l *MemoryLive) Records() []evtlog.Record {
	l.mu.Lock()
	defer l.mu.Unlock()
	return page(l.records)
}

// End implements logreader.Live.
func (l *MemoryLive) End(ctx context.Context) (evtid.ID, redislog.State, error) {
	if err := l.at(ctx, BeforeInfo); err != nil {
		return evtid.ID{}, redislog.State{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.top, l.state(), nil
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

// ReadPage implements logreader.Live.
func (l *MemoryLive) ReadPage(ctx context.Context, q redislog.PageQuery) (records []evtlog.Record, state redislog.State, err error) {
	if q.Limit <= 0 {
		return nil, state, fmt.Errorf("archivetest: a page of %d records was asked for; it must be positive", q.Limit)
	}
	step, inOrder := BeforeRange, slices.All[[]evtlog.Record]
	if q.Reverse {
		step, inOrder = BeforeReverse, slices.Backward
	}
	if err := l.at(ctx, step); err != nil {
		return nil, state, err
	}
	for _, r := range inOrder(l.span(q.After, q.To)) {
		if len(records) < q.Limit && (q.Key == "" || r.Key() == q.Key) {
			records = append(records, r)
		}
	}
	if err := l.at(ctx, BeforePublished); err != nil {
		return nil, state, err
	}
	l.mu.Lock()
	state = l.state()
	l.mu.Unlock()
	return page(records), state, l.at(ctx, AfterRead)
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
