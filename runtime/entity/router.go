package entity

import (
	"context"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// router is the parent of the entities, and their one line in the runtime's health. It spawns them,
// restarts them after a panic, and stops those that are idle.
type router[S, E any] struct {
	*Entities[S, E]
	self    *supervise.Self
	props   *actor.Props
	workers workers
}

// activation asks for the entity of a queue. It takes the place of evicted, unless that is nil.
type activation[S, E any] struct {
	queue   *queue[S, E]
	evicted *actor.PID
}

type passivate struct{}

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
		r.self.Ready()
		r.self.After(r.cfg.Idle, passivate{})
	case activation[S, E]:
		if m.evicted != nil {
			c.Stop(m.evicted)
		}
		r.spawn(c, m.queue)
	case passivate:
		for _, pid := range r.queues.evictUnused(time.Now().Add(-r.cfg.Idle)) {
			c.Stop(pid)
		}
		r.workers.dismiss()
		r.self.After(max(r.cfg.Idle/4, time.Millisecond), passivate{})
	case *actor.Restarting:
		r.workers.close()
	case *actor.Stopping:
		r.workers.close()
		r.finishAppends()
	}
}

// spawn starts the entity of a queue, unless it has one. Only the router sets queue.actor, so it may read it.
func (r *router[S, E]) spawn(c actor.Context, q *queue[S, E]) {
	if q.actor != nil || r.self.Context().Err() != nil { // protoactor would never stop a child that comes during a stop
		return
	}
	pid := c.Spawn(r.props)
	r.queues.attach(q, pid)
	c.Send(pid, q)
}

// finishAppends rejects the waiting calls, and waits for the appends in flight, so that no call ends uncertain.
func (r *router[S, E]) finishAppends() {
	r.queues.close(r.failure)
	defer context.AfterFunc(r.self.WorkContext(), r.queues.interrupt)()
	r.queues.turns.Wait()
}

const (
	// maxIdleWorkers limits the goroutines that wait for work.
	maxIdleWorkers = 256
	// throughput is how many messages an actor gets before it yields. It is protoactor's default.
	throughput = 300
)

// workers is the dispatcher of the entities. protoactor's own starts a goroutine each time that an idle actor gets
// a message, and the growth of its stack costs a fifth of a call. workers uses the goroutines again.
// The zero value is ready, and it is safe for concurrent use.
type workers struct {
	mu     sync.Mutex
	idle   []chan func()
	closed bool
}

// Throughput implements actor.Dispatcher.
func (w *workers) Throughput() int { return throughput }

// Schedule implements actor.Dispatcher. It never blocks.
func (w *workers) Schedule(job func()) {
	if jobs := w.takeIdle(); jobs != nil {
		jobs <- job
		return
	}
	go w.run(job)
}

// run does jobs until it is dismissed. A job empties a mailbox, which gets no other job meanwhile. So after
// runtime.Goexit, another worker continues it.
func (w *workers) run(job func()) {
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
func (w *workers) takeIdle() chan func() {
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

// addIdle returns false if the worker is to end.
func (w *workers) addIdle(jobs chan func()) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || len(w.idle) == maxIdleWorkers {
		return false
	}
	w.idle = append(w.idle, jobs)
	return true
}

// dismiss ends the idle workers.
func (w *workers) dismiss() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, jobs := range w.idle {
		close(jobs)
	}
	w.idle = nil
}

// close ends each worker as soon as it is idle. Schedule still works.
func (w *workers) close() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.dismiss()
}
