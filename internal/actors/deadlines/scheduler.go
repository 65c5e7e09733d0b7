package deadlines

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/actors/removal"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// name is the name of the actor and of its lease.
const name = "deadlines"

// Config connects a scheduler to its stream. Only Archive, Remover and KeepFinished are optional.
type Config struct {
	Stream evtlog.StreamName
	Redis  *redislog.Log
	Reader *logreader.Reader
	// Archive is nil if the stream has none. The scheduler then follows Redis, and stores no checkpoints.
	Archive  archive.Archive
	Activity *activity.Tracker
	Logger   *slog.Logger
	Now      func() time.Time

	Wake entitylog.Wake
	// Version identifies the code behind Wake. The entities store it in the [VersionField] of their records.
	Version string
	// MaxActive is the limit of active entities, of which the scheduler keeps at most half busy.
	MaxActive int
	// Remover receives the keys that have been finished for KeepFinished. It is nil if no key ever finishes.
	Remover      *removal.Remover
	KeepFinished time.Duration
}

// Scheduler is the handle of the actor that wakes one stream's entities. It is safe for concurrent use.
type Scheduler struct {
	cfg              Config
	component        *supervise.Component
	pending, overdue atomic.Int64
	evaluating       atomic.Bool
	evaluated        atomic.Int64
}

// Start starts a scheduler as a child of parent. It does not wait for Redis or the archive.
func Start(ctx context.Context, parent *supervise.Component, cfg Config) (*Scheduler, error) {
	s := &Scheduler{cfg: cfg}
	// The scheduler calls entities, as consumers do, and must therefore stop before them.
	started, err := parent.Start(context.WithoutCancel(ctx), supervise.Spec{Name: name, Stage: supervise.Consumers, New: s.newWorker})
	if err != nil {
		return nil, err
	}
	s.component = started[0]
	return s, nil
}

func (s *Scheduler) newWorker(self *supervise.Self) actor.Actor {
	return &worker{
		Scheduler: s, self: self, index: s.emptyIndex(), savedAt: time.Now(),
		lease: lease.New(s.cfg.Redis.Lease(name), lease.Config{}),
		slots: slots{limit: max(s.cfg.MaxActive/2, 1)},
	}
}

// emptyIndex returns the index with which to read the whole log. A stream without an archive has no key
// list, so its keys are evaluated through the backlog instead of a scan.
func (s *Scheduler) emptyIndex() *index {
	x := newIndex(s.cfg.Version)
	x.adopted = s.cfg.Archive == nil
	return x
}

// Evaluation reports whether this process is evaluating the deadlines of existing keys, and how many
// evaluations it has made since it started.
func (s *Scheduler) Evaluation() (running bool, evaluated int64) {
	return s.evaluating.Load(), s.evaluated.Load()
}

// Counts returns the number of timers, and how many of them are overdue. Here a timer is overdue only
// if it is at least five seconds late, or if its wake-ups fail persistently. Both counts are zero while
// another process holds the lease.
func (s *Scheduler) Counts() (pending, overdue int) {
	return int(s.pending.Load()), int(s.overdue.Load())
}

// Drain waits until all deadlines that have passed have fired. If the stream has an archive, Drain ignores
// deadlines that were set by records that are not archived yet. It wakes the entities even if another
// process holds the lease, and completes the evaluation of existing keys without pauses.
func (s *Scheduler) Drain(ctx context.Context) error {
	const poll = 5 * time.Millisecond
	var reason error
	for {
		err := supervise.Ask[drainRequest](ctx, s.component)
		if err == nil || errors.Is(err, evtlog.ErrStopped) {
			return err
		}
		if ctx.Err() == nil {
			reason = err
		}
		if ended := supervise.Wait(ctx, poll); ended != nil {
			return errors.Join(ended, reason)
		}
	}
}

// read yields the records with after < ID <= to, and skips the ranges that were removed.
func (s *Scheduler) read(ctx context.Context, after, to evtlog.ID) iter.Seq2[evtlog.Record, error] {
	if s.cfg.Archive != nil {
		return tier.SkipGaps(ctx, s.cfg.Archive, s.cfg.Stream, archive.Range{After: after, To: to, AtLeast: to})
	}
	return func(yield func(evtlog.Record, error) bool) {
		for rest := after; rest.Less(to); {
			window := evtlog.Window{After: rest, To: to}
			rest = to
			for r, err := range s.cfg.Reader.Read(ctx, window) {
				if gap := tier.AsGap(err); gap != nil {
					rest = gap.To
				} else if !yield(r, err) {
					return
				}
			}
		}
	}
}
