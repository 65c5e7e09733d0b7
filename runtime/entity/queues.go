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
	"github.com/evtlog/evtlog/runtime/internal/entitylog"
)

// maxWaitingCalls is how many calls may wait for one key.
const maxWaitingCalls = 1000

// call is one call of Do, DoOnce or State.
type call[S, E any] struct {
	decide    func(S) ([]E, error) // nil for State
	requestID string
	// done is closed once result is set.
	done   chan struct{}
	result result[S, E]

	// Only the holder of the call uses these: the entity during a turn, and otherwise queues.
	answered bool
	// panicked is the panic of decide or Apply on the entity's current state.
	panicked error

	// queues.mu guards these.
	turn *turn[S, E] // nil while the call waits
	// writing is true while an append has the call's events.
	writing bool
	// left is set under queues.mu once the caller has given up. No append takes the call's events after that.
	left atomic.Bool
}

type result[S, E any] struct {
	events   []E
	repeated bool
	state    *S
	last     evtlog.ID
	err      error
}

// answer sets the result. The caller gets it at the end of the turn, so that its next call finds the entity idle.
func (c *call[S, E]) answer(r result[S, E]) { c.result, c.answered = r, true }

// reject ends a call with an error at once.
func (c *call[S, E]) reject(err error) {
	c.result.err = err
	close(c.done)
}

// queue has the calls of one active key. queues.mu guards it.
type queue[S, E any] struct {
	key     string
	actor   *actor.PID // nil until the router has spawned it
	waiting []*call[S, E]
	turn    *turn[S, E] // nil between turns
	// busy is true from the first call until the actor finds no further one.
	busy      bool
	idle      *list.Element // the place in queues.idle, unless it is busy
	idleSince time.Time
}

// turn has the calls that share one append.
type turn[S, E any] struct {
	calls []*call[S, E]
	// ctx ends once all callers have left, or the entities stop.
	ctx    context.Context
	cancel context.CancelCauseFunc

	// queues.mu guards these.
	callers int
	writing bool
}

// queues has the queues of all active keys. The calls wait here and not in mailboxes, which have no
// bound. So they outlive a restart of their entity, and a call passes through one actor only.
type queues[S, E any] struct {
	maxActive int
	// calls counts the calls that have not returned. add raises it, and the caller lowers it.
	calls atomic.Int64
	turns sync.WaitGroup

	mu     sync.Mutex
	root   *actor.RootContext
	byKey  map[string]*queue[S, E]
	idle   list.List // of *queue, the longest unused first
	closed bool
	// accepted and overloaded count the results of add.
	accepted, overloaded int64
}

func newQueues[S, E any](maxActive int) *queues[S, E] {
	return &queues[S, E]{maxActive: maxActive, byKey: map[string]*queue[S, E]{}}
}

func (qs *queues[S, E]) depth() int { return int(qs.calls.Load()) }

func (qs *queues[S, E]) stats() entitylog.Stats {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return entitylog.Stats{Active: len(qs.byKey), Waiting: qs.depth(), Accepted: qs.accepted, Overloaded: qs.overloaded}
}

// notification says which actor must learn of a new call. It is the zero value if the entity is busy.
type notification struct {
	// spawn asks the router for an entity, and to stop evicted unless that is nil.
	spawn   bool
	evicted *actor.PID
	// actor is the idle entity, and root sends to it.
	actor *actor.PID
	root  *actor.RootContext
}

// add queues a call.
func (qs *queues[S, E]) add(key string, c *call[S, E]) (q *queue[S, E], next notification, err error) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q = qs.byKey[key]
	switch {
	case qs.closed:
		err = evtlog.ErrStopped
	case q == nil:
		q, next, err = qs.activate(key)
	case len(q.waiting) >= maxWaitingCalls:
		err = fmt.Errorf("%w: %d calls wait for the key; slow down, and call again", evtlog.ErrOverloaded, len(q.waiting))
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
	q.waiting = append(q.waiting, c)
	qs.calls.Add(1)
	return q, next, nil
}

// activate adds the queue of a key. qs.mu is held.
func (qs *queues[S, E]) activate(key string) (*queue[S, E], notification, error) {
	next := notification{spawn: true}
	if len(qs.byKey) >= qs.maxActive {
		if qs.idle.Len() == 0 {
			return nil, next, fmt.Errorf("%w: all %d entities have calls; slow down, or raise MaxActive", evtlog.ErrOverloaded, len(qs.byKey))
		}
		next.evicted = qs.evictOldest()
	}
	key = strings.Clone(key) // the key of a record shares the memory of the whole record
	q := &queue[S, E]{key: key, busy: true}
	qs.byKey[key] = q
	return q, next, nil
}

func (qs *queues[S, E]) oldest() *queue[S, E] { return qs.idle.Front().Value.(*queue[S, E]) }

// evictOldest removes the longest unused queue, and returns its actor. qs.mu is held.
func (qs *queues[S, E]) evictOldest() *actor.PID {
	q := qs.oldest()
	qs.idle.Remove(q.idle)
	delete(qs.byKey, q.key)
	return q.actor
}

// evictUnused removes the queues that are idle since a time, and returns their actors.
func (qs *queues[S, E]) evictUnused(since time.Time) (actors []*actor.PID) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for qs.idle.Len() > 0 && !qs.oldest().idleSince.After(since) {
		actors = append(actors, qs.evictOldest())
	}
	return actors
}

// attach gives a queue its actor.
func (qs *queues[S, E]) attach(q *queue[S, E], pid *actor.PID) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q.actor = pid
}

// restart forgets all actors, which a restart of the router has stopped. It returns the queues that need a new one.
func (qs *queues[S, E]) restart(root *actor.RootContext) (busy []*queue[S, E]) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.root = root
	for qs.idle.Len() > 0 {
		qs.evictOldest()
	}
	for _, q := range qs.byKey {
		q.actor = nil
		busy = append(busy, q)
	}
	return busy
}

// beginTurn takes the first waiting calls for the actor self, or returns nil.
func (qs *queues[S, E]) beginTurn(q *queue[S, E], self *actor.PID) *turn[S, E] {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if qs.closed || !q.busy || q.actor != self {
		return nil
	}
	if len(q.waiting) == 0 { // the callers have left
		qs.rest(q)
		return nil
	}
	n := turnLength(q.waiting)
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

// turnLength returns how many of the first calls can share an append, which has only one request id.
func turnLength[S, E any](calls []*call[S, E]) int {
	first := slices.IndexFunc(calls, func(c *call[S, E]) bool { return c.requestID != "" })
	if first < 0 {
		return len(calls)
	}
	return max(first, 1)
}

// endTurn ends the answered calls, and puts the others back. more is true if the actor must begin another turn.
// fail returns the error of a call that has written nothing.
func (qs *queues[S, E]) endTurn(q *queue[S, E], fail func(key string, cause error) error) (more bool) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	defer qs.turns.Done()
	var again []*call[S, E]
	for _, c := range q.turn.calls {
		c.turn = nil
		switch {
		case c.answered:
			close(c.done)
		case qs.closed:
			c.reject(fail(q.key, evtlog.ErrStopped))
		case !c.left.Load():
			again = append(again, c)
		}
	}
	q.turn = nil
	if len(again) > 0 {
		q.waiting = append(again, q.waiting...)
	}
	if len(q.waiting) == 0 {
		qs.rest(q)
	}
	return q.busy
}

// rest makes a queue idle. qs.mu is held.
func (qs *queues[S, E]) rest(q *queue[S, E]) {
	q.busy, q.waiting = false, nil
	q.idle, q.idleSince = qs.idle.PushBack(q), time.Now()
}

// beginWrite marks the calls whose events an append takes. It returns false if one of their callers has
// left, and so relies on nothing being written.
func (qs *queues[S, E]) beginWrite(t *turn[S, E], decisions []decision[S, E]) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if slices.ContainsFunc(decisions, func(d decision[S, E]) bool { return d.writes() && d.call.left.Load() }) {
		return false
	}
	for _, d := range decisions {
		d.call.writing = d.writes()
	}
	t.writing = true
	return true
}

// cancelWrite undoes beginWrite after an append that has written nothing.
func (qs *queues[S, E]) cancelWrite(t *turn[S, E]) {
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

// leave withdraws a call. writing is true if an append has its events. interrupted is true if this was
// the last caller of a turn, whose context has ended now.
func (qs *queues[S, E]) leave(q *queue[S, E], c *call[S, E], cause error) (writing, interrupted bool) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	c.left.Store(true)
	if c.turn == nil {
		q.waiting = slices.DeleteFunc(q.waiting, func(other *call[S, E]) bool { return other == c })
		return false, false
	}
	c.turn.callers--
	if c.turn.callers == 0 {
		c.turn.cancel(cause)
	}
	return c.writing, c.turn.callers == 0
}

// close rejects the waiting calls and all later ones, and interrupts the turns that have no append in flight.
// fail is that of endTurn.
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

// interrupt ends the contexts of all turns.
func (qs *queues[S, E]) interrupt() {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, q := range qs.byKey {
		if q.turn != nil {
			q.turn.cancel(evtlog.ErrStopped)
		}
	}
}
