package entity

import (
	"context"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/supervise"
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
