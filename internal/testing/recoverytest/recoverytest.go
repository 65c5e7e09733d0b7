// Package recoverytest provides recovery for tests that run without package runtime.
package recoverytest

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// New returns a Recoverer that has no settings of its own and leaves the consumer groups where they are.
func New(log *redislog.Log, arch archive.Archive, observer notice.Observer) *recovery.Recoverer {
	return recovery.New(recovery.Config{Log: log, Archive: arch, Snapshots: &settingsOnly{}, Observer: observer})
}

// CommitConfig returns the configuration of a Recoverer like that of [New], for a writer with Commit durability.
func CommitConfig(log *redislog.Log, arch archive.Archive) recovery.Config {
	settings := &redislog.Settings{Commit: true, Window: time.Hour}
	return recovery.Config{Log: log, Archive: arch, Snapshots: &settingsOnly{}, Settings: settings}
}

// settingsOnly keeps the settings in memory, and stores no positions.
type settingsOnly struct{ stored atomic.Value }

func (s *settingsOnly) Stored(context.Context) (recovery.Stored, error) {
	stored, _ := s.stored.Load().(recovery.Stored)
	return stored, nil
}

func (*settingsOnly) RestoreGroups(context.Context, redislog.State, evtid.ID) error { return nil }

func (s *settingsOnly) StoreSettings(_ context.Context, _ redislog.State, _, next redislog.Settings) error {
	s.stored.Store(recovery.Stored{Exists: true, Settings: next})
	return nil
}

func (*settingsOnly) UpdateBacklogs(context.Context, redislog.State, func([]recovery.Backlog) ([]recovery.Backlog, bool)) error {
	return nil
}
