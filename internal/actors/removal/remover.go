// Package removal implements the actor "removal", which removes the keys of finished entities in batches.
//
// A finished key has a timer in the scheduler of package deadlines. When that timer is due, and the entity
// confirms that it is finished, the scheduler passes the key to the [Remover] as a candidate. The timer stays
// in the scheduler's index until the key is gone, so candidates need no storage of their own.
//
// A candidate may be outdated, and several processes may have the same one. Each batch therefore checks the
// key's age and the [Needs] of the groups, and removes the key only if its last record is unchanged.
package removal

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

const (
	// Interval is the time between two attempts. An attempt normally finds keys only if the cutoff has
	// advanced, which happens less often.
	Interval = time.Hour
	// shortInterval applies after a start or a failure, and while the policy postpones all removals.
	shortInterval = lifecycle.ProbationStep
	// checkTimeout limits the checks before a batch, so that an outage is reported.
	checkTimeout = 10 * time.Minute
	// maxBatch limits how long keys are locked, and how much work a restart discards, because a batch reads
	// all of its keys from the bucket before it removes any.
	maxBatch = 5000
)

// Config connects a remover to its stream. All fields are required.
type Config struct {
	Stream evtlog.StreamName
	Policy *lifecycle.Policy
	Logger *slog.Logger
	Needs  func(context.Context) (Needs, error)
	// Remove removes each key whose last record has the given ID. It may skip any key.
	Remove func(ctx context.Context, last map[string]evtlog.ID) (removed []string, err error)
}

// Scheduler is the source of the candidates. Package deadlines implements it.
type Scheduler interface {
	// KeyOf returns the key of an archived record, or "" if the record no longer exists.
	KeyOf(ctx context.Context, id evtlog.ID) (string, error)
	// Release gives candidates back, by the IDs of their timers. The keys of skipped were not removed.
	Release(removed, skipped []evtlog.ID)
}

// candidate is a key that was finished after the record last. timer identifies the key for the scheduler.
type candidate struct {
	key         string
	last, timer evtlog.ID
}

// Remover is the handle of the actor. It is safe for concurrent use.
type Remover struct {
	cfg              Config
	scheduler        Scheduler
	component        *supervise.Component
	removed, delayed atomic.Int64

	mu         sync.Mutex
	candidates map[candidate]bool
}

type (
	tick       struct{}
	runRequest struct{ supervise.Request }
)

// New returns a remover that only collects candidates until it is started.
func New(cfg Config) *Remover { return &Remover{cfg: cfg, candidates: map[candidate]bool{}} }

// Start starts the actor as a child of parent.
func (r *Remover) Start(ctx context.Context, parent *supervise.Component, scheduler Scheduler) error {
	r.scheduler = scheduler
	started, err := parent.Start(context.WithoutCancel(ctx), supervise.Spec{Name: "removal", Stage: supervise.Consumers, New: r.newActor})
	if err != nil {
		return err
	}
	r.component = started[0]
	return nil
}

// Add proposes a key that was finished, and had no deadline, after the archived record last.
func (r *Remover) Add(key string, last, timer evtlog.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.candidates[candidate{strings.Clone(key), last, timer}] = true // the original would keep a whole record in memory
}

// Counts returns how many keys this process has removed, and how many its latest attempt had to delay.
func (r *Remover) Counts() (removed int64, delayed int) {
	return r.removed.Load(), int(r.delayed.Load())
}

// RunNow makes an attempt, and waits for its end. A delayed key is not an error.
func (r *Remover) RunNow(ctx context.Context) error {
	return supervise.Ask[runRequest](ctx, r.component)
}

func (r *Remover) newActor(self *supervise.Self) actor.Actor {
	return actor.ReceiveFunc(func(c actor.Context) {
		switch m := c.Message().(type) {
		case *actor.Started:
			self.Ready()
			self.After(shortInterval, tick{})
		case tick:
			_ = r.runCycle(self.Context(), self) // reported as the actor's health
		case runRequest:
			m.Reply(r.runCycle(m.Context, self))
		}
	})
}

// runCycle makes an attempt, reports its result and schedules the next one.
func (r *Remover) runCycle(ctx context.Context, self *supervise.Self) error {
	p, err := r.plan(ctx)
	if err == nil {
		r.delayed.Store(int64(p.delayed))
		err = r.remove(ctx, p.free)
	}
	if err != nil {
		err = fmt.Errorf("cannot remove the finished keys of %s: %w", r.cfg.Stream, err)
		self.Report(err)
		self.After(shortInterval, tick{})
		return err
	}
	self.Report(p.delay())
	if p.postponed {
		self.After(shortInterval, tick{})
	} else {
		self.After(Interval, tick{})
	}
	return nil
}

// plan lists the keys to remove now, and counts those that are old enough but have to wait.
type plan struct {
	free    []candidate
	delayed int
	reason  error
	// postponed is true if the policy allows no removal yet.
	postponed bool
}

// delay returns the error that the actor's health reports, or nil.
func (p plan) delay() error {
	if p.delayed == 0 {
		return nil
	}
	return fmt.Errorf("the removal of %s is delayed: %w", countKeys(p.delayed), p.reason)
}

func (r *Remover) plan(ctx context.Context) (plan, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	// Ask even without candidates, because the policy recognizes a jump of the clock by its previous reading.
	cutoff, err := r.cfg.Policy.FinishedCutoff(ctx)
	if err != nil {
		return plan{}, err
	}
	due := r.dueThrough(cutoff.Through)
	if cutoff.Postponed != nil {
		return plan{delayed: len(due), reason: cutoff.Postponed, postponed: true}, nil
	}
	if len(due) == 0 {
		return plan{}, nil
	}
	needs, err := r.cfg.Needs(ctx)
	if err != nil {
		return plan{}, err
	}
	keys, err := r.unfinishedKeys(ctx, needs, cutoff.Through)
	if err != nil {
		return plan{}, err
	}
	free, reason := needs.split(due, keys)
	return plan{free: free, delayed: len(due) - len(free), reason: reason}, nil
}

// dueThrough returns the candidates up to an ID, oldest first, so that a batch touches few Parquet files.
func (r *Remover) dueThrough(through evtlog.ID) (due []candidate) {
	r.mu.Lock()
	for c := range r.candidates {
		if !through.Less(c.last) {
			due = append(due, c)
		}
	}
	r.mu.Unlock()
	slices.SortFunc(due, func(a, b candidate) int { return a.last.Compare(b.last) })
	return due
}

// unfinishedKeys looks up the keys of the groups' unfinished records up to an ID.
func (r *Remover) unfinishedKeys(ctx context.Context, needs Needs, through evtlog.ID) (map[evtlog.ID]string, error) {
	keys := map[evtlog.ID]string{}
	for _, position := range needs.Groups {
		for _, u := range position.Unfinished {
			if through.Less(u.ID) {
				break
			}
			key, err := r.scheduler.KeyOf(ctx, u.ID)
			if err != nil {
				return nil, err
			}
			keys[u.ID] = strings.Clone(key)
		}
	}
	return keys, nil
}

func (r *Remover) remove(ctx context.Context, free []candidate) error {
	for batch := range slices.Chunk(free, maxBatch) {
		if err := r.removeBatch(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

func (r *Remover) removeBatch(ctx context.Context, batch []candidate) error {
	last := map[string]evtlog.ID{}
	for _, c := range batch {
		last[c.key] = c.last
	}
	removed, err := r.cfg.Remove(ctx, last)
	if err != nil {
		return err
	}
	r.release(batch, removed)
	if len(removed) > 0 {
		r.removed.Add(int64(len(removed)))
		r.cfg.Logger.Info("finished keys removed", "stream", r.cfg.Stream, "count", len(removed))
	}
	return nil
}

// release gives a batch back to the scheduler.
func (r *Remover) release(batch []candidate, removedKeys []string) {
	slices.Sort(removedKeys)
	r.mu.Lock()
	defer r.mu.Unlock()
	var removed, skipped []evtlog.ID
	for _, c := range batch {
		delete(r.candidates, c)
		if _, found := slices.BinarySearch(removedKeys, c.key); found {
			removed = append(removed, c.timer)
		} else {
			skipped = append(skipped, c.timer)
		}
	}
	r.scheduler.Release(removed, skipped)
}
