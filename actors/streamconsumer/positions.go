package streamconsumer

import (
	"context"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
)

// Positions keeps the positions of a stream's groups in its archive.
type Positions interface {
	// Restore puts the groups back if Redis may have lost them. After an error the group must not be used.
	Restore(ctx context.Context, group string) error
	// Store returns once the archive has the positions.
	Store(ctx context.Context) error
	// StoreAttempts is called before handlers get records whose delivery Redis has counted. first is the oldest.
	StoreAttempts(ctx context.Context, first evtid.ID)
	// Touch is called after handlers have returned. It never blocks.
	Touch()
}

// onlyInRedis is the [Positions] of a process without the archive.
type onlyInRedis struct{}

func (onlyInRedis) Restore(context.Context, string) error   { return nil }
func (onlyInRedis) Store(context.Context) error             { return nil }
func (onlyInRedis) StoreAttempts(context.Context, evtid.ID) {}
func (onlyInRedis) Touch()                                  {}

// storeNewGroup stores a group that this member has created. Otherwise a crash would let a group of
// evtlog.FromNew begin again at a later end. If only the archive is away, a later pass stores it.
func (m *member) storeNewGroup() error {
	if m.cfg.Positions.Store(m.ctx) == nil {
		return nil
	}
	return m.cfg.Positions.Restore(m.ctx, m.cfg.Group) // redis may have lost the group just before its creation
}

// followRestoredPause has the actor check the pause, which a restore may have brought back.
func (m *member) followRestoredPause() error {
	if m.cfg.Positions == (onlyInRedis{}) {
		return nil
	}
	return supervise.Ask[pauseChanged](m.ctx, m.self.Component)
}
