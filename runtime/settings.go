package runtime

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/notice"
)

// settingsEvery is the time between two checks of the server's settings. An operator, or a
// hosting service, changes them while programs run.
const settingsEvery = time.Minute

// settings is the component that checks the settings of the server. It reports each one
// that endangers the log once, and once more when it has been corrected.
type settings struct {
	servers  func(ctx context.Context) ([]redislog.ServerInfo, error)
	every    time.Duration
	observer notice.Observer
	log      *slog.Logger

	mu sync.Mutex
	// known are the warnings that were reported. They outlive a restart of the component.
	known []string
}

func (s *settings) spec() supervise.Spec {
	return supervise.Periodic("redis/settings", s.every, func(ctx context.Context) error {
		s.check(ctx)
		return nil
	})
}

// check reads the settings once. An error is only logged: the other components report a server
// that does not reply, and a server may hide its settings.
func (s *settings) check(ctx context.Context) {
	servers, err := s.servers(ctx)
	if err != nil {
		if ctx.Err() == nil {
			s.log.Warn("the settings of redis could not be read", "err", err)
		}
		return
	}
	var warnings []string
	for _, info := range servers {
		for _, w := range info.Warnings {
			if len(servers) > 1 {
				w = info.Addr + ": " + w
			}
			warnings = append(warnings, w)
		}
	}
	s.mu.Lock()
	before := s.known
	s.known = warnings
	s.mu.Unlock()
	for _, e := range settingsChanged(before, warnings) {
		s.observer.Emit(e)
	}
}

// ServerWarnings returns the settings of Redis that can lose records now, as the notices
// [notice.ServerWarning] have reported them.
func (rt *Runtime) ServerWarnings() []string {
	rt.settings.mu.Lock()
	defer rt.settings.mu.Unlock()
	return slices.Clone(rt.settings.known)
}

// settingsChanged compares the warnings of two checks.
func settingsChanged(before, now []string) (notices []notice.ServerWarning) {
	for _, w := range before {
		if !slices.Contains(now, w) {
			notices = append(notices, notice.ServerWarning{Warning: w, Cleared: true})
		}
	}
	for _, w := range now {
		if !slices.Contains(before, w) {
			notices = append(notices, notice.ServerWarning{Warning: w})
		}
	}
	return notices
}
