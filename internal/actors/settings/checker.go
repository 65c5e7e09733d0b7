// Package settings implements the actor "redis/settings", which reads the configuration of the Redis
// servers once a minute, and warns about settings that can lose records.
package settings

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// checkInterval is the time between two checks of the Redis settings, which operators can
// change at any time.
const checkInterval = time.Minute

// Checker watches for Redis settings that can lose records, such as an eviction policy. It
// emits one notice when it finds such a setting, and another when the setting has been corrected.
type Checker struct {
	servers  func(ctx context.Context) ([]redislog.ServerInfo, error)
	interval time.Duration
	observer notice.Observer
	log      *slog.Logger

	mu sync.Mutex
	// warnings contains the warnings that were reported. It survives a restart of the actor.
	warnings []string
	// evictionPolicy is the maxmemory-policy of a server that evicts keys, or "".
	evictionPolicy string
}

// New returns a Checker for the servers of client. It is safe for concurrent use.
func New(client *redislog.Client, observer notice.Observer, log *slog.Logger) *Checker {
	return &Checker{servers: client.Servers, interval: checkInterval, observer: observer, log: log}
}

// Warnings returns a message for each unsafe setting that the last check found.
func (s *Checker) Warnings() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.warnings)
}

// Spec returns the specification of the actor.
func (s *Checker) Spec() supervise.Spec {
	return supervise.Periodic("redis/settings", s.interval, func(ctx context.Context) error {
		s.check(ctx)
		return nil
	})
}

// check reads the settings once. It only logs an error, because other components already report an
// unavailable server, and some hosted servers hide their settings.
func (s *Checker) check(ctx context.Context) {
	servers, err := s.servers(ctx)
	if err != nil {
		if ctx.Err() == nil {
			s.log.Warn("cannot read Redis configuration", "err", err)
		}
		return
	}
	var warnings []string
	var evictionPolicy string
	for _, info := range servers {
		if info.Evicts() {
			evictionPolicy = info.MaxMemoryPolicy
		}
		for _, w := range info.Warnings {
			if len(servers) > 1 {
				w = info.Addr + ": " + w
			}
			warnings = append(warnings, w)
		}
	}
	s.mu.Lock()
	before := s.warnings
	s.warnings = warnings
	s.evictionPolicy = evictionPolicy
	s.mu.Unlock()
	for _, e := range settingsChanged(before, warnings) {
		s.observer.Emit(e)
	}
}

// CheckCommit returns an error if Redis is known to evict keys, which breaks the guarantee of Commit durability.
func (s *Checker) CheckCommit(ctx context.Context) error {
	if s.evictionErr() == nil {
		return nil
	}
	s.check(ctx) // an operator may just have corrected the setting
	return s.evictionErr()
}

func (s *Checker) evictionErr() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.evictionPolicy == "" {
		return nil
	}
	return &evtlog.ConfigError{Field: "Durability", Value: "commit", Reason: "Redis has maxmemory-policy " + s.evictionPolicy + ", which can evict idempotency keys, so a retry could be stored twice; set maxmemory-policy noeviction, or accept that risk with batch durability"}
}

// settingsChanged returns a notice for each warning that has appeared or disappeared between two
// checks.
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
