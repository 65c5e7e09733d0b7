package runtime

import (
	"slices"
	"sync"

	"github.com/evtlog/evtlog"
)

// Observe calls o with every event from now on, beside [Config.Observer] and under the same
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
