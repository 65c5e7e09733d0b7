package entity

import (
	"fmt"
	"time"
)

// A command that calls its own entity, directly or through other entities, would wait for itself
// forever. Go cannot interrupt the command, so a watchdog fails the calls that wait behind it instead.
// One of those calls closes the cycle, and its failure lets the command return.

// maxCommandTime is how long one run of a command may take before its key counts as blocked.
const maxCommandTime = 5 * time.Second

var errBlocked = fmt.Errorf("the key is blocked by a command that has run for more than %s; decide, Apply and OnDeadline must not block or call an entity (call other entities from a consumer group, with DoFor)", maxCommandTime)

// watch starts the watchdog for one run of application code. running is the call to which that code
// belongs, or nil for a deadline. The caller must call stop when the code has returned.
func (h *history[S, E]) watch(running *call[S, E]) (stop func()) {
	marked := make(chan struct{})
	timer := time.AfterFunc(h.commandLimit, func() {
		defer close(marked)
		h.queues.block(h.key, running)
		h.router.Send(blockedChanged{})
		h.log.Logger().Error("entity is blocked", "stream", h.log.Name(), "key", h.key, "err", errBlocked)
	})
	return func() {
		inTime := timer.Stop()
		if !inTime {
			<-marked
			h.queues.unblock(h.key)
			h.router.Send(blockedChanged{})
		}
	}
}

// block fails all calls of a key except running, and rejects new calls until unblock is called. The
// key must be in a turn that is not appending.
func (qs *queues[S, E]) block(key string, running *call[S, E]) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q := qs.byKey[key]
	q.blocked = true
	qs.blocked++
	for _, c := range q.waiting {
		c.rejectAsBlocked()
	}
	q.waiting = nil
	for _, c := range q.turn.calls {
		if c != running && !c.abandoned.Load() {
			q.turn.removeCaller(errBlocked)
			c.rejectAsBlocked()
		}
	}
}

func (qs *queues[S, E]) unblock(key string) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.byKey[key].blocked = false
	qs.blocked--
}

// rejectAsBlocked withdraws the call and wakes its caller. It does not set c.result, which the entity
// may still write. queues.mu must be held.
func (c *call[S, E]) rejectAsBlocked() {
	c.abandoned.Store(true)
	c.turn = nil
	c.blocked = true
	close(c.done)
}
