// Package recoverytest provides recovery for tests that run without package runtime.
package recoverytest

import (
	"context"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// New returns a Recoverer that stores no settings and leaves the consumer groups where they are.
func New(log *redislog.Log, arch archive.Archive, observer notice.Observer) *recovery.Recoverer {
	return recovery.New(recovery.Config{Log: log, Archive: arch, Snapshots: noSnapshots{}, Observer: observer})
}

type noSnapshots struct{}

func (noSnapshots) Stored(context.Context) (recovery.Stored, error) { return recovery.Stored{}, nil }

func (noSnapshots) RestoreGroups(context.Context, redislog.State, evtid.ID) error { return nil }

func (noSnapshots) StoreSettings(_ context.Context, _ redislog.State, _, _ redislog.Settings) error {
	return nil
}
