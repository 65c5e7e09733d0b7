package metrics

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/runtime"
)

// A scrape never queries Redis, the archive or the bucket directly. It starts the queries in the
// background, waits briefly, and reports the latest results. An unresponsive server therefore
// cannot make a scrape time out or a series disappear.

const (
	// scrapeWaitTimeout is how long a scrape waits for fresh results.
	scrapeWaitTimeout = 250 * time.Millisecond
	// readTimeout limits a ping, and each read of one stream.
	readTimeout = 5 * time.Second
)

// backgroundReader runs at most one read at a time. The zero value is ready to use.
type backgroundReader struct {
	mu                      sync.Mutex
	running, lastReadFailed bool
}

// start calls read in a goroutine, unless the previous read is still running. read reports whether
// it succeeded. start returns a channel that is closed when read returns, or nil if waiting is not
// worthwhile because the previous read is still running or failed.
func (b *backgroundReader) start(read func() bool) <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.running {
		return nil
	}
	b.running = true
	done := make(chan struct{})
	go func() {
		defer close(done)
		ok := read()
		b.mu.Lock()
		defer b.mu.Unlock()
		b.running, b.lastReadFailed = false, !ok
	}()
	if b.lastReadFailed {
		return nil
	}
	return done
}

// awaitBriefly waits up to scrapeWaitTimeout for channels returned by [backgroundReader.start].
func awaitBriefly(reads ...<-chan struct{}) {
	timer := time.NewTimer(scrapeWaitTimeout)
	defer timer.Stop()
	for _, done := range reads {
		if done == nil {
			continue
		}
		select {
		case <-done:
		case <-timer.C:
			return
		}
	}
}

// withTimeout calls read with a context that ends after readTimeout or when rt stops.
func withTimeout(rt *runtime.Runtime, read func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), readTimeout)
	defer cancel()
	go func() {
		select {
		case <-rt.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	return read(ctx)
}

// streamCache stores the most recently read value for each open stream.
type streamCache[T any] struct {
	// read fetches a new value. last is the cached value, or the zero T.
	read  func(ctx context.Context, stream *runtime.Stream, last T) (T, error)
	reads backgroundReader

	mu     sync.Mutex
	values map[*runtime.Stream]T
	// lastReadFailed is the set of streams whose most recent read failed.
	lastReadFailed map[*runtime.Stream]bool
}

func newStreamCache[T any](read func(context.Context, *runtime.Stream, T) (T, error)) *streamCache[T] {
	return &streamCache[T]{read: read, values: map[*runtime.Stream]T{}, lastReadFailed: map[*runtime.Stream]bool{}}
}

// refresh starts reading all streams, and returns the result of [backgroundReader.start].
func (p *streamCache[T]) refresh(rt *runtime.Runtime) <-chan struct{} {
	return p.reads.start(func() bool {
		p.forgetClosed(rt)
		ok := true
		for _, stream := range rt.Streams() {
			if err := withTimeout(rt, func(ctx context.Context) error { return p.update(ctx, stream) }); err != nil {
				ok = false
			}
		}
		return ok
	})
}

func (p *streamCache[T]) forgetClosed(rt *runtime.Runtime) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.values, func(s *runtime.Stream, _ T) bool { return rt.Stream(s.Name()) != s })
	maps.DeleteFunc(p.lastReadFailed, func(s *runtime.Stream, _ bool) bool { return rt.Stream(s.Name()) != s })
}

// update reads one stream. If the read fails, the cached value is kept.
func (p *streamCache[T]) update(ctx context.Context, stream *runtime.Stream) error {
	last, _ := p.last(stream)
	value, err := p.read(ctx, stream, last)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.lastReadFailed[stream] = true
		return err
	}
	delete(p.lastReadFailed, stream)
	p.values[stream] = value
	return nil
}

// last returns the last value of a stream. ok is false if no read has succeeded yet.
func (p *streamCache[T]) last(stream *runtime.Stream) (value T, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	value, ok = p.values[stream]
	return value, ok
}

// failures counts the streams whose last read has failed.
func (p *streamCache[T]) failures() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.lastReadFailed)
}

// tierPings stores the latest ping result for each storage tier: Redis, the archive and the bucket.
// The zero value is ready to use.
type tierPings struct {
	byTier sync.Map // tier name -> *ping
}

type ping struct {
	reads backgroundReader
	// replied is nil until the first ping has ended.
	replied atomic.Pointer[bool]
}

// refresh starts a ping of each tier, and returns the results of [backgroundReader.start].
func (p *tierPings) refresh(rt *runtime.Runtime) (reads []<-chan struct{}) {
	for tier, check := range rt.Pings() {
		stored, _ := p.byTier.LoadOrStore(tier, &ping{})
		last := stored.(*ping)
		reads = append(reads, last.reads.start(func() bool {
			replied := withTimeout(rt, check) == nil
			last.replied.Store(&replied)
			return replied
		}))
	}
	return reads
}

func (p *tierPings) collect(s *samples, rt *runtime.Runtime) {
	for tier := range rt.Pings() {
		stored, ok := p.byTier.Load(tier)
		if !ok {
			continue
		}
		if replied := stored.(*ping).replied.Load(); replied != nil {
			s.add(tierUp, boolToFloat(*replied), tier)
		}
	}
}
