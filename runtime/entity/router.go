package entity

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// router is the parent actor of a stream's entities, and represents them in the runtime's health
// report. It spawns an entity for each key in use, restarts an entity after a panic, and stops idle
// entities.
type router[S, E any] struct {
	*Entities[S, E]
	self    *supervise.Self
	props   *actor.Props
	workers workerPool
}

// activation asks the router to spawn an entity for queue, and to stop evicted if that is not nil.
type activation[S, E any] struct {
	queue   *queue[S, E]
	evicted *actor.PID
}

// evictIdle is the periodic message that makes the router stop idle entities.
type evictIdle struct{}

// healthChanged tells the router that the blocked or the broken keys may have changed.
type healthChanged struct{}

func (es *Entities[S, E]) newRouter(self *supervise.Self) actor.Actor {
	r := &router[S, E]{Entities: es, self: self}
	r.props = actor.PropsFromProducer(func() actor.Actor { return &entity[S, E]{Entities: es} }, actor.WithDispatcher(&r.workers))
	return r
}

// Receive implements [actor.Actor].
func (r *router[S, E]) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		for _, q := range r.queues.restart(c.ActorSystem().Root) {
			r.spawn(c, q)
		}
		r.self.Go(r.removeOldSnapshots)
		r.self.Ready()
		r.self.Go(func(ctx context.Context) error {
			r.broken.watch(ctx, func() { r.self.Send(healthChanged{}) })
			return nil
		})
		r.self.After(r.cfg.Idle, evictIdle{})
	case activation[S, E]:
		if m.evicted != nil {
			c.Stop(m.evicted)
		}
		r.spawn(c, m.queue)
	case evictIdle:
		for _, pid := range r.queues.evictUnused(time.Now().Add(-r.cfg.Idle)) {
			c.Stop(pid)
		}
		r.workers.stopIdle()
		r.self.After(max(r.cfg.Idle/4, time.Millisecond), evictIdle{})
	case healthChanged:
		r.self.Report(errors.Join(r.checkBlocked(), r.broken.health()))
	case *actor.Restarting:
		r.workers.close()
	case *actor.Stopping:
		r.workers.close()
		r.finishAppends()
		r.queues.releaseMemory()
	}
}

func (r *router[S, E]) checkBlocked() error {
	blocked := r.queues.stats().Blocked
	if blocked == 0 {
		return nil
	}
	return fmt.Errorf(`keys are blocked (%d in all): their commands have run for more than %s; search the log for "entity is blocked"`, blocked, maxCommandTime)
}

// spawn starts an entity for q unless one exists. It reads q.actor without the lock, because only
// the router writes that field.
func (r *router[S, E]) spawn(c actor.Context, q *queue[S, E]) {
	if q.actor != nil || r.self.Context().Err() != nil { // protoactor would never stop a child that is spawned during shutdown
		return
	}
	pid := c.Spawn(r.props)
	r.queues.attach(q, pid)
	c.Send(pid, q)
}

// finishAppends rejects the waiting calls, and lets appends in flight finish so that their callers
// learn the outcome. The appends are cancelled if the shutdown runs out of time.
func (r *router[S, E]) finishAppends() {
	r.queues.close(r.failure)
	defer context.AfterFunc(r.self.WorkContext(), r.queues.interrupt)()
	r.queues.turns.Wait()
}

const (
	// maxIdleWorkers limits the goroutines that wait for work.
	maxIdleWorkers = 256
	// throughput is the number of messages that an actor processes before it yields. The value is
	// protoactor's default.
	throughput = 300
)

// workerPool is an actor.Dispatcher that reuses goroutines. The default dispatcher starts a
// goroutine whenever an idle actor receives a message, and growing the new stack costs about a
// fifth of an entity call. The zero value is ready to use, and is safe for concurrent use.
type workerPool struct {
	mu     sync.Mutex
	idle   []chan func()
	closed bool
}

// Throughput implements actor.Dispatcher.
func (w *workerPool) Throughput() int { return throughput }

// Schedule implements actor.Dispatcher. It never blocks.
func (w *workerPool) Schedule(job func()) {
	if jobs := w.takeIdle(); jobs != nil {
		jobs <- job
		return
	}
	go w.run(job)
}

// run executes job, and then further jobs until the pool releases the goroutine. A job drains an
// actor's mailbox, and protoactor does not schedule that mailbox again until the job finishes. A
// job that is interrupted by runtime.Goexit is therefore resumed on another goroutine.
func (w *workerPool) run(job func()) {
	defer func() {
		if job != nil {
			w.Schedule(job)
		}
	}()
	jobs := make(chan func(), 1)
	for job != nil {
		job()
		job = nil
		idle := w.addIdle(jobs)
		if !idle {
			return
		}
		job = <-jobs
	}
}

// takeIdle returns the channel of an idle worker, or nil.
func (w *workerPool) takeIdle() chan func() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.idle) == 0 {
		return nil
	}
	last := len(w.idle) - 1
	jobs := w.idle[last]
	w.idle = w.idle[:last]
	return jobs
}

// addIdle registers a worker as idle. It returns false if the pool is closed or full, and the
// worker must exit.
func (w *workerPool) addIdle(jobs chan func()) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || len(w.idle) == maxIdleWorkers {
		return false
	}
	w.idle = append(w.idle, jobs)
	return true
}

// stopIdle makes all idle workers exit.
func (w *workerPool) stopIdle() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, jobs := range w.idle {
		close(jobs)
	}
	w.idle = nil
}

// close makes every worker exit as soon as it is idle. Schedule may still be called.
func (w *workerPool) close() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.stopIdle()
}
