package runtime

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/deadlines"
	"github.com/evtlog/evtlog/internal/actors/removal"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// EntityStats contains the counters of a stream's entities in this process. See package entity.
type EntityStats struct {
	// Active is the number of keys whose entity is in memory. Waiting is the number of calls in
	// progress.
	Active, Waiting int
	// Accepted counts the calls that were queued, and Overloaded counts the calls that were
	// rejected with [evtlog.ErrOverloaded].
	Accepted, Overloaded int64
	// Blocked is the number of keys that reject calls because a command has been running for more
	// than five seconds.
	Blocked int
	// Broken is the number of keys, up to 100, that this process has failed to rebuild from their stored
	// records. Failing views add one. FailedRebuilds counts every such attempt.
	Broken         int
	FailedRebuilds int64
	// Deadlines is the approximate number of pending deadlines. Overdue counts those that are at
	// least five seconds late, or whose entity keeps failing. Both cover the whole stream, and are
	// zero while another process is firing its deadlines. A finished key counts as a deadline until its
	// KeepFinished has passed.
	Deadlines, Overdue int
	// Evaluating is true while this process looks for the deadlines of existing keys, as it does after a
	// change of the entities' Version. Evaluated counts the keys that it has examined since it started.
	Evaluating bool
	Evaluated  int64
	// Removed counts the finished keys that this process has removed. RemovalsDelayed is the number of keys that
	// were old enough at its latest attempt, but had to stay. [Runtime.Health] reports the reason.
	Removed         int64
	RemovalsDelayed int
}

// Entities returns the counters of the stream's entities. ok is false until entity.Start has started them.
func (a Admin) Entities() (stats EntityStats, ok bool) {
	read := a.stream.entityStats.Load()
	if read == nil {
		return EntityStats{}, false
	}
	own := (*read)()
	stats = EntityStats{Active: own.Active, Waiting: own.Waiting, Accepted: own.Accepted, Overloaded: own.Overloaded, Blocked: own.Blocked}
	stats.Broken, stats.FailedRebuilds = own.Broken, own.FailedRebuilds
	if scheduler := a.stream.scheduler.Load(); scheduler != nil {
		stats.Deadlines, stats.Overdue = scheduler.Counts()
		stats.Evaluating, stats.Evaluated = scheduler.Evaluation()
	}
	if remover := a.stream.remover.Load(); remover != nil {
		stats.Removed, stats.RemovalsDelayed = remover.Counts()
	}
	return stats, true
}

// newEntityParts collects what package entity needs from the stream.
func (s *Stream) newEntityParts() *entitylog.Parts {
	return &entitylog.Parts{
		Runtime: entityRuntime{s}, Name: s.name, Commit: s.cfg.Durability == Commit, Expire: s.cfg.Expire, Memory: &s.rt.entityMemory,
		Redis: s.redis, Archive: s.archive, ExternalArchive: s.archive == nil && s.recovery.IsArchived(),
		AwaitReadable: s.recovery.AwaitReadable, Reader: s.reader, Waiters: s.waiters, Copies: &s.rt.copies, Snapshots: s.rt.snapshotStore(),
		Logger: s.rt.cfg.Logger, Now: s.rt.Now, ReplayCheck: s.rt.failTest, IdempotencyWindow: s.idempotencyWindow(),
	}
}

// entityRuntime implements [entitylog.Runtime], which documents its methods.
type entityRuntime struct{ stream *Stream }

func (e entityRuntime) Start(ctx context.Context, spec supervise.Spec, stats func() entitylog.Stats) (*supervise.Component, error) {
	if err := e.stream.checkWritable("write to"); err != nil {
		return nil, err
	}
	started, err := e.stream.node.Start(ctx, spec)
	if err != nil {
		return nil, errors.Join(err, supervise.Abort(ctx, started...))
	}
	e.stream.entityStats.Store(&stats)
	e.stream.markEntities(ctx)
	return started[0], nil
}

func (e entityRuntime) StartScheduler(ctx context.Context, wake entitylog.Wake, version string, maxActive int, keepFinished time.Duration) error {
	s := e.stream
	var remover *removal.Remover
	if keepFinished != 0 {
		remover = s.newRemover(ctx, keepFinished)
	}
	scheduler, err := deadlines.Start(ctx, s.node, deadlines.Config{
		Stream: s.name, Redis: s.redis, Reader: s.reader, Archive: s.archive, Activity: &s.activity,
		Logger: s.rt.cfg.Logger, Now: s.rt.Now, Wake: wake, Version: version, MaxActive: maxActive,
		Remover: remover, KeepFinished: keepFinished,
	})
	if err != nil {
		return err
	}
	s.scheduler.Store(scheduler)
	if remover == nil {
		return nil
	}
	if err := remover.Start(ctx, s.node, scheduler); err != nil {
		return err
	}
	s.remover.Store(remover)
	return nil
}

func (e entityRuntime) AppendAtomic(ctx context.Context, a *redislog.AtomicRequest) (id evtlog.ID, duplicate bool, err error) {
	result, err := e.stream.sendAtomic(ctx, a)
	return result.ID, result.Duplicate, err
}

func (e entityRuntime) RemoveKeys(ctx context.Context, last map[string]evtlog.ID) (removed []string, err error) {
	return e.stream.tiers().RemoveKeys(ctx, last)
}

func (e entityRuntime) OtherStream(name evtlog.StreamName) *entitylog.Parts {
	other := e.stream.rt.Stream(name)
	if other == nil {
		return nil
	}
	return other.entityParts()
}
