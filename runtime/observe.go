package runtime

import (
	"slices"
	"sync"

	"github.com/evtlog/evtlog/notice"
)

// Observe calls o with every notice from now on, beside [Config.Observer] and under the same
// rules, until stop is called. A notice that is being emitted when stop returns may still
// reach o.
func (rt *Runtime) Observe(o notice.Observer) (stop func()) {
	return rt.observers.add(guarded(rt.cfg.Logger, o))
}

// observers passes each notice to all observers.
type observers struct {
	mu  sync.RWMutex
	all []*notice.Observer
}

func (s *observers) add(o notice.Observer) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(slices.Clone(s.all), &o)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.all = slices.DeleteFunc(slices.Clone(s.all), func(other *notice.Observer) bool { return other == &o })
	}
}

func (s *observers) emit(e notice.Notice) {
	s.mu.RLock()
	all := s.all
	s.mu.RUnlock()
	for _, o := range all {
		o.Emit(e)
	}
}
