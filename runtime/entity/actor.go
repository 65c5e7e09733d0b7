package entity

import (
	"context"
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// This file contains the actor that serves one key. The actor works in turns. In each turn it takes
// the waiting calls from the key's queue, runs their commands to build a draft (the events and the
// resulting state), and appends the events on the condition that the key's last record is unchanged.
// After a conflict, the actor reads the newer records and builds a new draft.

// maxReadsWithoutProgress limits how many times in one turn a read after a conflict may find no new
// record. One such read is normal if Redis has lost the conflicting record in the meantime.
const maxReadsWithoutProgress = 3

var (
	// errStale means that the key's last record in the log differs from the one that the draft was
	// based on.
	errStale = errors.New("the state is stale")
	// errRedraft means that the draft must be rebuilt without reading the log, because one of its
	// calls failed or was abandoned, or because a deadline has fired.
	errRedraft = errors.New("the draft must be rebuilt")
	// errGoexit is the result of a turn in which application code called runtime.Goexit, as t.Fatal
	// does.
	errGoexit     error = &supervise.PanicError{Value: "runtime.Goexit in decide or a function of Config"}
	errNoProgress       = fmt.Errorf("%w: the key's last record is indexed in Redis but cannot be read; run evtlog doctor", evtlog.ErrUnreachable)
)

// entity is the actor for one key. It receives the key's queue as a message whenever calls are
// waiting.
type entity[S, E any] struct {
	*Entities[S, E]
	history *history[S, E] // nil until the first turn
	// panicErr records a panic of application code during the current turn.
	panicErr error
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

// takeTurn serves the calls at the front of the queue.
func (e *entity[S, E]) takeTurn(c actor.Context, q *queue[S, E]) {
	t := e.queues.beginTurn(q, c.Self())
	if t == nil {
		return
	}
	err := errGoexit
	defer func() { e.finishTurn(c, q, t, err) }()
	err = supervise.Catch(func() error { return e.serve(q.key, t) })
}

// finishTurn fails the unanswered calls if err is not nil, and schedules another turn if more calls
// are waiting. If application code panicked, finishTurn panics again so that the router restarts
// the actor.
func (e *entity[S, E]) finishTurn(c actor.Context, q *queue[S, E], t *turn[S, E], err error) {
	e.broken.note(q.key, err)
	if err != nil {
		e.failUnanswered(q.key, t, err)
	}
	e.reportIfPanic(q.key, err)
	e.queues.resize(q, e.history.estimateBytes()) // while the entity is busy, so that it does not evict itself
	more := e.queues.endTurn(q, e.failure)
	if more {
		c.Send(c.Self(), q)
	}
	if e.panicErr != nil {
		panic(e.panicErr)
	}
}

func (e *entity[S, E]) reportIfPanic(key string, err error) {
	if _, ok := errors.AsType[*supervise.PanicError](err); !ok {
		return
	}
	e.panicErr = err
	e.log.Logger().Error("entity panicked, restarting", "stream", e.log.Name(), "key", key, "err", err, supervise.StackAttr(err))
}

// serve runs the turn's commands and appends their events, retrying after conflicts. The returned
// error applies to every call that has not been answered.
func (e *entity[S, E]) serve(key string, t *turn[S, E]) error {
	if e.history == nil {
		e.history = &history[S, E]{Entities: e.Entities, key: key, version: emptyVersion[S]()}
	}
	h := e.history
	defer func() {
		h.lookups = nil
		h.loadedThrough = evtlog.ID{}
	}()
	if err := h.settleAppends(t.ctx, t.calls); err != nil {
		return err
	}
	for {
		err := e.runCommands(t)
		if !errors.Is(err, redislog.ErrNewTombstones) {
			return err
		}
		h.loadedThrough = evtlog.ID{}
		h.lookups = nil
		t.forgetDraftErrors()
	}
}

// runCommands is the part of serve that starts again when an erasure begins.
func (e *entity[S, E]) runCommands(t *turn[S, E]) error {
	h := e.history
	fresh, err := h.prepare(t.ctx)
	if err != nil {
		return err
	}
	t.now = e.log.Now()
	for readsWithoutProgress := 0; readsWithoutProgress < maxReadsWithoutProgress; {
		err := e.attempt(t, fresh)
		if errors.Is(err, errRedraft) {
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
			readsWithoutProgress++
		}
		fresh = true
		t.forgetDraftErrors()
	}
	return errNoProgress
}

// forgetDraftErrors lets the commands run again, because a stale state may have caused their errors.
func (t *turn[S, E]) forgetDraftErrors() {
	for _, c := range t.calls {
		c.draftErr = nil
	}
}

// attempt builds one draft, validates it against the log, and answers its calls. fresh is true if
// the state was read from the log after all the calls arrived, so that it is recent enough for
// them.
func (e *entity[S, E]) attempt(t *turn[S, E], fresh bool) error {
	if t.ctx.Err() != nil {
		return context.Cause(t.ctx)
	}
	h := e.history
	d := h.newDraft(t)
	if err := e.fireOverdue(t, d, fresh); err != nil {
		return err
	}
	if err := h.markDuplicates(t.ctx, t.calls); err != nil {
		return err
	}
	if err := h.markRetries(t.ctx, t.calls); err != nil {
		return err
	}
	h.markErased(t.calls)
	if err := d.addAll(t.calls); err != nil {
		e.reportIfPanic(h.key, err)
		return errRedraft
	}
	var err error
	if len(d.records) > 0 {
		err = e.write(t, d)
	} else {
		err = e.confirmUnwritten(t, fresh)
	}
	if err != nil {
		return err
	}
	e.answer(d)
	h.saveSnapshotIfDue(t, d.finished)
	return nil
}

// write appends the draft's records and, on success, adopts the draft's state.
func (e *entity[S, E]) write(t *turn[S, E], d *draft[S, E]) error {
	begun := e.queues.beginWrite(t, d.decisions)
	if !begun {
		return errRedraft
	}
	h := e.history
	d.markDeadline()
	d.markFinished()
	err := e.log.Append(t.ctx, h.key, h.lastRecord(), d.records)
	if errors.Is(err, evtlog.ErrConflict) {
		e.queues.endWrite(t)
		return errStale
	}
	if errors.Is(err, redislog.ErrNewTombstones) {
		e.queues.endWrite(t)
		return err
	}
	if err != nil {
		e.answerUncertain(d, err)
		return err
	}
	h.advance(d.state, d.records)
	return nil
}

// answerUncertain checks whether the failed append may still have written its records. If so, it
// returns an UncertainError to each call that contributed events.
func (e *entity[S, E]) answerUncertain(d *draft[S, E], err error) {
	if _, ok := errors.AsType[*evtlog.UncertainError](err); !ok {
		return
	}
	for _, decided := range d.decisions {
		if decided.writes() {
			decided.call.answer(result[S, E]{err: err})
		}
	}
}

// confirmUnwritten validates a draft that has no records, and therefore no append to detect a
// conflict. A rejection or a State result is correct only if the state was current and durable.
func (e *entity[S, E]) confirmUnwritten(t *turn[S, E], fresh bool) error {
	h := e.history
	if !fresh {
		last, err := h.readLast(t.ctx)
		if err != nil {
			return err
		}
		if last != h.last {
			return errStale
		}
	}
	if err := h.confirmTombstone(t.ctx); err != nil {
		return err
	}
	return h.waitCommitted(t.ctx)
}

// answer sets the result of each call in a validated draft.
func (e *entity[S, E]) answer(d *draft[S, E]) {
	for _, decided := range d.decisions {
		switch {
		case decided.failure != nil:
			decided.call.answer(result[S, E]{err: e.failure(d.key, decided.failure)})
		case decided.commandErr != nil:
			decided.call.answer(result[S, E]{err: decided.commandErr})
		default:
			decided.call.answer(d.resultOf(decided))
		}
	}
}

// failUnanswered fails the turn's remaining calls, none of which has written any events.
func (e *entity[S, E]) failUnanswered(key string, t *turn[S, E], cause error) {
	err := e.failure(key, cause)
	for _, c := range t.calls {
		if !c.answered {
			c.answer(result[S, E]{err: err})
		}
	}
}
