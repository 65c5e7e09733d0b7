package entity

import (
	"context"
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// maxFruitlessReads is how often a turn reads the log in vain after a conflict. Once is normal if Redis
// has lost the other record meanwhile.
const maxFruitlessReads = 3

var (
	// errStale means that the log has another last record than the state of a draft.
	errStale = errors.New("the state is stale")
	// errVoid means that a draft must be made again, on the same state.
	errVoid = errors.New("the draft is void")
	// errGoexit ends a turn whose goroutine the program's code has ended, as t.Fatal does in a test.
	errGoexit    error = &supervise.PanicError{Value: "runtime.Goexit in decide, Apply or Clone"}
	errFruitless       = fmt.Errorf("%w: Redis names a last record of the key that reads do not return; run evtlog doctor", evtlog.ErrUnreachable)
)

// entity is the actor of one key. Its only message is the key's queue, which has calls.
type entity[S, E any] struct {
	*Entities[S, E]
	history *history[S, E] // nil until the first turn
	// panicked is a panic of the program's code in this turn.
	panicked error
}

// Receive implements [actor.Actor].
func (e *entity[S, E]) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *queue[S, E]:
		e.takeTurn(c, m)
	case *actor.Stopped:
		e.history = nil // protoactor keeps pointers to stopped children
	}
}

// takeTurn answers the first calls of the queue. After a panic, the router then replaces the actor.
func (e *entity[S, E]) takeTurn(c actor.Context, q *queue[S, E]) {
	t := e.queues.beginTurn(q, c.Self())
	if t == nil {
		return
	}
	err := errGoexit
	defer func() { e.finishTurn(c, q, t, err) }()
	err = supervise.Catch(func() error { return e.serve(q.key, t) })
}

// finishTurn gives err to the calls that have no answer, and ends the turn.
func (e *entity[S, E]) finishTurn(c actor.Context, q *queue[S, E], t *turn[S, E], err error) {
	if err != nil {
		e.failRest(q.key, t, err)
	}
	if _, ok := errors.AsType[*supervise.PanicError](err); ok {
		e.reportPanic(q.key, err)
	}
	more := e.queues.endTurn(q, e.failure)
	if more {
		c.Send(c.Self(), q)
	}
	if e.panicked != nil {
		panic(e.panicked)
	}
}

func (e *entity[S, E]) reportPanic(key string, err error) {
	e.panicked = err
	e.log.Logger().Error("entity panicked, and restarts", "stream", e.log.Name(), "key", key, "error", err, supervise.StackAttr(err))
}

// serve makes one append for the calls of a turn, and answers those that it has decided. Its error is
// for all calls that have no answer.
func (e *entity[S, E]) serve(key string, t *turn[S, E]) error {
	if e.history == nil {
		e.history = &history[S, E]{Entities: e.Entities, key: key}
	}
	h := e.history
	fresh, err := h.prepare(t.ctx)
	if err != nil {
		return err
	}
	for fruitless := 0; fruitless < maxFruitlessReads; {
		err := e.attempt(t, fresh)
		if errors.Is(err, errVoid) {
			continue
		}
		if !errors.Is(err, errStale) {
			return err
		}
		before := h.last
		if err := h.catchUp(t.ctx); err != nil {
			return err
		}
		if h.last == before {
			fruitless++
		}
		fresh = true
		for _, c := range t.calls {
			c.panicked = nil // it may have come from the stale state
		}
	}
	return errFruitless
}

// attempt decides the calls, has the log confirm the result, and answers. fresh is true if the log
// was read after all calls had arrived.
func (e *entity[S, E]) attempt(t *turn[S, E], fresh bool) error {
	if t.ctx.Err() != nil {
		return context.Cause(t.ctx)
	}
	h := e.history
	d := &draft[S, E]{cfg: &e.cfg, key: h.key, state: h.state, count: h.count, decisions: make([]decision[S, E], 0, len(t.calls))}
	if err := d.addAll(t.calls); err != nil {
		e.reportPanic(h.key, err)
		return errVoid
	}
	var repeated bool
	var err error
	if len(d.records) > 0 {
		repeated, err = e.write(t, d)
	} else {
		repeated, err = e.confirmUnwritten(t, fresh)
	}
	if err != nil {
		return err
	}
	if repeated {
		t.calls[0].answer(result[S, E]{repeated: true})
		return nil
	}
	e.answer(d)
	h.saveSnapshotIfDue(t.ctx)
	return nil
}

// write appends the records of a draft, and makes its state the entity's.
func (e *entity[S, E]) write(t *turn[S, E], d *draft[S, E]) (repeated bool, err error) {
	begun := e.queues.beginWrite(t, d.decisions)
	if !begun {
		return false, errVoid
	}
	h := e.history
	first := &d.records[0] // the append sets its id
	id, repeated, err := e.log.Append(t.ctx, h.key, h.last, t.calls[0].requestID, d.records)
	if errors.Is(err, evtlog.ErrConflict) {
		e.queues.cancelWrite(t)
		return false, errStale
	}
	if err != nil {
		e.answerUncertain(d, err)
		return false, err
	}
	if !repeated {
		h.advance(d.state, len(d.records), first.ID, id)
	}
	return repeated, nil
}

// answerUncertain answers the calls with events, if an append that has failed may have written them.
func (e *entity[S, E]) answerUncertain(d *draft[S, E], err error) {
	if unreplicated, ok := errors.AsType[*evtlog.NotReplicatedError](err); ok {
		err = &evtlog.UncertainError{Stream: e.log.Name(), ID: unreplicated.ID, Err: err}
	}
	if _, ok := errors.AsType[*evtlog.UncertainError](err); !ok {
		return
	}
	for _, decided := range d.decisions {
		if decided.writes() {
			decided.call.answer(result[S, E]{err: err})
		}
	}
}

// confirmUnwritten checks the state of a draft without records. A refusal or a read is only as good as
// the state that it saw, and decide may refuse only because its request has had its effect.
func (e *entity[S, E]) confirmUnwritten(t *turn[S, E], fresh bool) (repeated bool, err error) {
	h := e.history
	last := h.last
	if requestID := t.calls[0].requestID; requestID != "" {
		repeated, last, err = e.log.FindRequest(t.ctx, h.key, requestID)
	} else if !fresh {
		last, err = e.log.Last(t.ctx, h.key)
	}
	if err != nil || repeated {
		return repeated, err
	}
	if !fresh && last != h.last {
		return false, errStale
	}
	return false, h.waitCommitted(t.ctx)
}

// answer gives each call of a confirmed draft its result. State gets the state after all of them.
func (e *entity[S, E]) answer(d *draft[S, E]) {
	h := e.history
	for _, decided := range d.decisions {
		switch {
		case decided.fault != nil:
			decided.call.answer(result[S, E]{err: e.failure(h.key, decided.fault)})
		case decided.call.decide != nil:
			decided.call.answer(result[S, E]{events: decided.events, err: decided.refusal})
		}
	}
	for _, decided := range d.decisions { // last, because Clone may panic
		if !decided.call.answered {
			decided.call.answer(result[S, E]{state: new(e.cfg.Clone(h.state)), last: h.last})
		}
	}
}

// failRest answers the calls that have no answer yet. None of them has written anything.
func (e *entity[S, E]) failRest(key string, t *turn[S, E], cause error) {
	err := e.failure(key, cause)
	for _, c := range t.calls {
		if !c.answered {
			c.answer(result[S, E]{err: err})
		}
	}
}
