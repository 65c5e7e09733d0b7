package entity

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
)

// maxWaitingCalls is the number of waiting calls at which a key rejects new ones.
const maxWaitingCalls = 1000

// call is one call of Do, DoOnce, DoFor or State.
type call[S, E any] struct {
	decide  func(S) ([]E, error) // nil for State
	request *request[E]          // nil except for DoOnce
	cause   cause                // zero except for DoFor
	// background is true if the call only evaluates the deadline, and is no sign that the key is in use.
	background bool
	// done is closed once result or blocked is set.
	done   chan struct{}
	result result[S, E]

	// The next fields belong to the entity during a turn, and to queues at other times.
	answered bool
	// duplicate is true if an earlier call is known to have written the events.
	duplicate bool
	// draftErr is set if the command has made a draft of the current state unusable, as a panic does,
	// or if the call must fail without running its command.
	draftErr error

	// The remaining fields are guarded by queues.mu.
	turn *turn[S, E] // nil while the call waits
	// writing is true while the call's events are being appended.
	writing bool
	// blocked is true if the watchdog has failed the call. It may be read once done is closed.
	blocked bool
	// abandoned is set when the caller stops waiting, after which no new append may include the
	// call's events. It may be read without the lock.
	abandoned atomic.Bool
}

func (c *call[S, E]) isEffect() bool { return !c.cause.id.IsZero() }

type result[S, E any] struct {
	Result[S, E]
	// deadline and beforeUnnumbered describe the key at Result.ID. See version for the latter.
	deadline         time.Time
	beforeUnnumbered evtlog.ID
	// anchor is [entitylog.Woken.Anchor]. It is set only for a call without a command.
	anchor evtlog.ID
	// finished and markedAt are set together with anchor. markedAt is the time in the key's newest mark.
	finished bool
	markedAt int64
	err      error
}

// answer sets the call's result. The caller is not woken until the turn ends, so that the caller's
// next call finds the entity idle.
func (c *call[S, E]) answer(r result[S, E]) { c.result, c.answered = r, true }

// reject fails the call and wakes the caller immediately.
func (c *call[S, E]) reject(err error) {
	c.result.err = err
	close(c.done)
}

// queue holds the calls for one active key. It is guarded by queues.mu.
type queue[S, E any] struct {
	key     string
	actor   *actor.PID // nil until the router has spawned it
	waiting []*call[S, E]
	turn    *turn[S, E] // nil between turns
	// busy is true from the arrival of a call until the actor finds the queue empty.
	busy      bool
	idle      *list.Element // the queue's element in queues.idle, or nil while busy
	idleSince time.Time
	// bytes is the entity's estimated size after its latest turn. It needs no lock.
	bytes atomic.Int64
	// used is false while the entity has received only background calls.
	used bool
	// blocked is true while a command that has exceeded maxCommandTime is running.
	blocked bool
}

// turn is a batch of calls that an entity serves together, with one atomic append.
type turn[S, E any] struct {
	calls []*call[S, E]
	// ctx is cancelled when every caller has stopped waiting, or when the entities shut down.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// now is the time up to which the turn fires deadlines. It is read only once, so that a deadline
	// with a short period cannot starve the calls.
	now time.Time

	// The remaining fields are guarded by queues.mu.
	callers int  // number of callers that are still waiting
	writing bool // whether the append has started
}

// removeCaller cancels the turn with cause if no other caller is waiting. queues.mu must be held.
func (t *turn[S, E]) removeCaller(cause error) {
	t.callers--
	if t.callers == 0 {
		t.cancel(cause)
	}
}

// queues holds the call queue of every active key. Calls wait here rather than in actor mailboxes,
// because mailboxes are unbounded. This also lets calls survive a restart of their entity, and
// reach the entity without passing through the router.
type queues[S, E any] struct {
	maxActive int
	memory    *entitylog.Memory
	// bytes is the sum of the sizes in byKey.
	bytes atomic.Int64
	// calls is the number of calls in progress. add increments it, and Entities.call decrements it.
	calls atomic.Int64
	turns sync.WaitGroup

	mu     sync.Mutex
	root   *actor.RootContext
	byKey  map[string]*queue[S, E]
	idle   list.List // idle *queue values, least recently used first
	closed bool
	// blocked is the number of blocked keys.
	blocked int
	// accepted and overloaded count the calls that add has queued, and has rejected with
	// ErrOverloaded.
	accepted, overloaded int64
}

func newQueues[S, E any](maxActive int, memory *entitylog.Memory) *queues[S, E] {
	return &queues[S, E]{maxActive: maxActive, memory: memory, byKey: map[string]*queue[S, E]{}}
}

func (qs *queues[S, E]) depth() int { return int(qs.calls.Load()) }

func (qs *queues[S, E]) stats() entitylog.Stats {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return entitylog.Stats{Active: len(qs.byKey), Waiting: qs.depth(), Blocked: qs.blocked, Accepted: qs.accepted, Overloaded: qs.overloaded}
}

// notification tells the caller of add which actor to wake. It is the zero value if the entity is
// already busy and will find the call by itself.
type notification struct {
	// If spawn is true, the router must create the entity, and stop evicted if that is not nil.
	spawn   bool
	evicted *actor.PID
	// actor is the idle entity to wake, and root is the context for sending the message.
	actor *actor.PID
	root  *actor.RootContext
}

// add appends c to the key's queue, and creates the queue if necessary. The caller must send the
// returned notification.
func (qs *queues[S, E]) add(key string, c *call[S, E]) (q *queue[S, E], next notification, err error) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q = qs.byKey[key]
	switch {
	case qs.closed:
		err = evtlog.ErrStopped
	case q == nil:
		q, next, err = qs.activate(key)
	case q.blocked:
		err = errBlocked
	case len(q.waiting) >= maxWaitingCalls:
		err = fmt.Errorf("%w: %d calls are already waiting for this key; slow down and try again", evtlog.ErrOverloaded, len(q.waiting))
	case !q.busy:
		qs.idle.Remove(q.idle)
		q.busy, q.idle = true, nil
		next = notification{actor: q.actor, root: qs.root}
	}
	if errors.Is(err, evtlog.ErrOverloaded) {
		qs.overloaded++
	}
	if err != nil {
		return nil, next, err
	}
	qs.accepted++
	q.used = q.used || !c.background
	q.waiting = append(q.waiting, c)
	qs.calls.Add(1)
	return q, next, nil
}

// activate creates the queue for a key, evicting an idle key if the limit has been reached. qs.mu
// must be held.
func (qs *queues[S, E]) activate(key string) (*queue[S, E], notification, error) {
	next := notification{spawn: true}
	if len(qs.byKey) >= qs.maxActive {
		if qs.idle.Len() == 0 {
			return nil, next, fmt.Errorf("%w: all %d active entities are busy; slow down, or raise MaxActive", evtlog.ErrOverloaded, len(qs.byKey))
		}
		next.evicted = qs.evictOldest()
	}
	key = strings.Clone(key) // a key taken from a record would keep the whole record in memory
	q := &queue[S, E]{key: key, busy: true}
	qs.byKey[key] = q
	return q, next, nil
}

func (qs *queues[S, E]) oldest() *queue[S, E] { return qs.idle.Front().Value.(*queue[S, E]) }

// evictOldest removes the least recently used idle queue, and returns its actor for the router to
// stop. qs.mu must be held.
func (qs *queues[S, E]) evictOldest() *actor.PID {
	q := qs.oldest()
	qs.idle.Remove(q.idle)
	delete(qs.byKey, q.key)
	qs.resize(q, 0)
	return q.actor
}

// evictUnused removes the queues that have not been used after since, and returns their actors.
func (qs *queues[S, E]) evictUnused(since time.Time) (actors []*actor.PID) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for qs.idle.Len() > 0 && !qs.oldest().idleSince.After(since) {
		actors = append(actors, qs.evictOldest())
	}
	return actors
}

// attach records pid as the actor that serves q.
func (qs *queues[S, E]) attach(q *queue[S, E], pid *actor.PID) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q.actor = pid
}

// restart is called when the router starts or restarts, at which point no entity actor is running.
// It removes the idle queues, and returns the busy queues, which need new actors.
func (qs *queues[S, E]) restart(root *actor.RootContext) (busy []*queue[S, E]) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.root = root
	qs.memory.Join(qs)
	for qs.idle.Len() > 0 {
		qs.evictOldest()
	}
	for _, q := range qs.byKey {
		q.actor = nil
		busy = append(busy, q)
	}
	return busy
}

// beginTurn moves calls from the front of q into a new turn. It returns nil if there is nothing to
// do, or if self no longer serves q.
func (qs *queues[S, E]) beginTurn(q *queue[S, E], self *actor.PID) *turn[S, E] {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if qs.closed || !q.busy || q.actor != self {
		return nil
	}
	if len(q.waiting) == 0 { // all calls were abandoned
		qs.markIdle(q)
		return nil
	}
	n := len(q.waiting)
	t := &turn[S, E]{calls: q.waiting[:n:n], callers: n}
	t.ctx, t.cancel = context.WithCancelCause(context.Background())
	for _, c := range t.calls {
		c.turn = t
	}
	q.turn = t
	q.waiting = q.waiting[n:]
	qs.turns.Add(1)
	return t
}

// endTurn wakes the callers of answered calls, and returns unanswered calls to the front of the
// queue. It reports whether the actor must take another turn. fail builds the error for calls that
// are rejected during shutdown.
func (qs *queues[S, E]) endTurn(q *queue[S, E], fail func(key string, cause error) error) (more bool) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	defer qs.turns.Done()
	var again []*call[S, E]
	for _, c := range q.turn.calls {
		c.turn = nil
		switch {
		case c.blocked: // its caller has been woken already
		case c.answered:
			close(c.done)
		case qs.closed:
			c.reject(fail(q.key, evtlog.ErrStopped))
		case !c.abandoned.Load():
			again = append(again, c)
		}
	}
	q.turn = nil
	if len(again) > 0 {
		q.waiting = append(again, q.waiting...)
	}
	if len(q.waiting) == 0 {
		qs.markIdle(q)
	}
	return q.busy
}

// markIdle makes q eligible for eviction. qs.mu must be held.
func (qs *queues[S, E]) markIdle(q *queue[S, E]) {
	q.busy, q.waiting = false, nil
	if !q.used { // the next eviction takes this entity
		q.idle = qs.idle.PushFront(q)
		return
	}
	q.idle, q.idleSince = qs.idle.PushBack(q), time.Now()
}

// beginWrite marks the calls whose events are about to be appended. It returns false if one of them
// has been abandoned, because that caller has been told that nothing was written.
func (qs *queues[S, E]) beginWrite(t *turn[S, E], decisions []decision[S, E]) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if slices.ContainsFunc(decisions, func(d decision[S, E]) bool { return d.writes() && d.call.abandoned.Load() }) {
		return false
	}
	for _, d := range decisions {
		d.call.writing = d.writes()
	}
	t.writing = true
	return true
}

// endWrite undoes beginWrite after an append that has written none of the calls' events.
func (qs *queues[S, E]) endWrite(t *turn[S, E]) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, c := range t.calls {
		c.writing = false
	}
	t.writing = false
	if qs.closed {
		t.cancel(evtlog.ErrStopped)
	}
}

// abandon withdraws a call whose caller has stopped waiting. writing reports whether the call's
// events are being appended. interrupted reports whether the turn was cancelled because no other
// caller remains.
func (qs *queues[S, E]) abandon(q *queue[S, E], c *call[S, E], cause error) (writing, interrupted bool) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	c.abandoned.Store(true)
	if c.turn == nil {
		q.waiting = slices.DeleteFunc(q.waiting, func(other *call[S, E]) bool { return other == c })
		return false, false
	}
	c.turn.removeCaller(cause)
	return c.writing, c.turn.callers == 0
}

// close rejects all waiting and future calls, and cancels the turns that have not started their
// append. fail builds the error for the rejected calls.
func (qs *queues[S, E]) close(fail func(key string, cause error) error) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.closed = true
	for _, q := range qs.byKey {
		for _, c := range q.waiting {
			c.reject(fail(q.key, evtlog.ErrStopped))
		}
		q.waiting = nil
		if q.turn != nil && !q.turn.writing {
			q.turn.cancel(evtlog.ErrStopped)
		}
	}
}

// interrupt cancels every turn, including those with an append in flight.
func (qs *queues[S, E]) interrupt() {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, q := range qs.byKey {
		if q.turn != nil {
			q.turn.cancel(evtlog.ErrStopped)
		}
	}
}
