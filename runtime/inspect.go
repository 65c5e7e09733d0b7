package runtime

import (
	"context"
	"slices"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

// List returns the sorted names of the streams that Redis has in a queue, or with "" of all streams,
// including those of other programs and dead streams. It scans the keys of the server.
func (rt *Runtime) List(ctx context.Context, queue string) ([]evtlog.StreamName, error) {
	return rt.client.Streams(ctx, queue)
}

// Done is closed once the runtime has stopped.
func (rt *Runtime) Done() <-chan struct{} { return rt.ended.Done() }

// Observe calls o with every event from now on, beside Config.Observer and under the same
// rules, until stop is called. An event that is being emitted when stop returns may still
// reach o.
func (rt *Runtime) Observe(o evtlog.Observer) (stop func()) {
	return rt.observers.add(guarded(rt.cfg.Logger, o))
}

// observers passes each event to all observers.
type observers struct {
	mu  sync.RWMutex
	all []*evtlog.Observer
}

func (s *observers) add(o evtlog.Observer) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(slices.Clone(s.all), &o)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.all = slices.DeleteFunc(slices.Clone(s.all), func(other *evtlog.Observer) bool { return other == &o })
	}
}

func (s *observers) emit(e evtlog.Event) {
	s.mu.RLock()
	all := s.all
	s.mu.RUnlock()
	for _, o := range all {
		o.Emit(e)
	}
}

// Archive returns [StreamConfig.Archive], which is nil if the stream has none.
func (s *Stream) Archive() archive.Archive { return s.archive }

// MemoryUsage returns Redis's estimate of the bytes that the stream and its groups take there. It
// fails if the stream does not exist, or if the user may not call MEMORY USAGE.
func (s *Stream) MemoryUsage(ctx context.Context) (int64, error) { return s.redis.MemoryUsage(ctx) }
