package entity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/internal/entitylog"
)

// A call enters the queue of its key (queues.go), and notifies the key's actor (actor.go), which the
// router spawns and stops (router.go). In one turn, the actor decides the waiting calls on a copy of
// the state (draft.go), and appends their events. history.go and snapshot.go rebuild the state.

// Entities are the entities of one stream in this process. They are safe for concurrent use, and end
// with their stream: after that, calls return [evtlog.ErrStopped].
type Entities[S, E any] struct {
	cfg    Config[S, E]
	log    entitylog.Log
	queues *queues[S, E]
	router *supervise.Component
	// snapshotVersion is Config.Snapshot with the hash of the type S.
	snapshotVersion string
}

// Start starts the entities of a stream, which appear as "stream/<name>/entities" in the runtime's health.
// Call it once for a stream in each process. ctx limits only the call.
//
// An [*evtlog.ConfigError] names the rejected field. For a ReadOnly stream the error is [evtlog.ErrReadOnlyStream].
func Start[S, E any](ctx context.Context, stream *runtime.Stream, cfg Config[S, E]) (*Entities[S, E], error) {
	state := shapeOf(reflect.TypeFor[S]())
	if err := cfg.check(state); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	es := &Entities[S, E]{
		cfg: cfg, log: runtime.EntityLog(stream), queues: newQueues[S, E](cfg.MaxActive),
		snapshotVersion: cfg.Snapshot + " " + state.hash,
	}
	router, err := es.log.Start(ctx, supervise.Spec{
		Name: "entities", Stage: supervise.Entities, New: es.newRouter,
		Children: actor.NewRestartingStrategy(), Depth: es.queues.depth,
	}, es.queues.stats)
	if errors.Is(err, supervise.ErrNameInUse) {
		return nil, fmt.Errorf("entity: start: the entities of %s run in this runtime; share the result of the first Start", stream.Name())
	}
	if err != nil {
		return nil, fmt.Errorf("entity: start the entities of %s: %w", stream.Name(), err)
	}
	es.router = router
	return es, nil
}

// Do calls decide with a copy of the newest state of a key. It appends the events, all or none, and returns
// them. They may be up to 500, of 1 MiB together. If decide returns an error, Do returns that same error.
//
// decide must not block, call an entity, or have any effect: it can be called more than once, also with
// an older state, and after Do has returned. Only a call with the newest state counts. A panic in decide
// or in Apply is the error of this one call.
//
// After an [*evtlog.UncertainError] the events may be in the log; use [Entities.DoOnce] if you want to
// repeat such a call. After any other error, this call has written nothing:
//
//   - [evtlog.ErrOverloaded]: 1,000 calls wait for the key, or all of Config.MaxActive entities have calls,
//     or ctx has ended while the append waited for Redis or the archiver.
//   - [evtlog.ErrGap]: older records of the key have expired or were trimmed, so its state is unknown.
//   - [evtlog.ErrConflict]: two records of the key have the same number. An ordinary conflict is no error.
//   - [evtlog.ErrUnknownType]: Config.Types lacks the type of an event, or of a record of the key.
//   - [evtlog.ErrStopped], the cause of ctx, and the errors of reads and appends.
func (es *Entities[S, E]) Do(ctx context.Context, key string, decide func(S) ([]E, error)) ([]E, error) {
	if decide == nil {
		return nil, es.failure(key, errNoDecide)
	}
	r := es.call(ctx, key, &call[S, E]{decide: decide})
	return r.events, r.err
}

// DoOnce is [Entities.Do] for a request that may be repeated, after any error and in any process. If a call
// with this key and requestID has written events, DoOnce returns repeated and no events, whatever decide
// says now. A request that was refused, or had no events, is decided again.
//
// requestID names a request within its key, so the same one with another key is another request. It is an
// [evtlog.Precondition.IdempotencyKey], and lasts for StreamConfig.IdempotencyWindow, five minutes by default. If the
// events of the first call were erased since, the error is [evtlog.ErrNotArchived].
func (es *Entities[S, E]) DoOnce(ctx context.Context, key, requestID string, decide func(S) ([]E, error)) (events []E, repeated bool, err error) {
	if decide == nil {
		return nil, false, es.failure(key, errNoDecide)
	}
	if requestID == "" {
		return nil, false, es.failure(key, errNoRequestID)
	}
	r := es.call(ctx, key, &call[S, E]{decide: decide, requestID: requestID})
	return r.events, r.repeated, r.err
}

// State returns a copy of the newest state of a key, and the id of its last record, after which Follow
// continues. A key without records has the zero S and the zero ID. Errors are those of [Entities.Do], and
// never uncertain.
func (es *Entities[S, E]) State(ctx context.Context, key string) (S, evtlog.ID, error) {
	r := es.call(ctx, key, &call[S, E]{})
	if r.err != nil {
		var none S
		return none, evtlog.ID{}, r.err
	}
	return *r.state, r.last, nil
}

var (
	errNoDecide    = errors.New("decide is nil; call State to read the state")
	errNoRequestID = errors.New("the request id is empty; give one, or call Do")
)

// call queues c, and waits for its result.
func (es *Entities[S, E]) call(ctx context.Context, key string, c *call[S, E]) result[S, E] {
	if err := checkKey(key); err != nil {
		return result[S, E]{err: err}
	}
	if ctx.Err() != nil {
		return result[S, E]{err: es.failure(key, context.Cause(ctx))}
	}
	c.done = make(chan struct{})
	q, next, err := es.queues.add(key, c)
	if err != nil {
		return result[S, E]{err: es.failure(key, err)}
	}
	defer es.queues.calls.Add(-1)
	es.notify(q, next)
	select {
	case <-c.done:
		return c.result
	case <-ctx.Done():
		return es.leave(q, c, context.Cause(ctx))
	}
}

// notify sends the message that a new call needs, if it needs one.
func (es *Entities[S, E]) notify(q *queue[S, E], next notification) {
	switch {
	case next.spawn:
		es.router.Send(activation[S, E]{queue: q, evicted: next.evicted})
	case next.actor != nil:
		next.root.Send(next.actor, q)
	}
}

// leave returns the result of a call whose context has ended.
func (es *Entities[S, E]) leave(q *queue[S, E], c *call[S, E], cause error) result[S, E] {
	writing, interrupted := es.queues.leave(q, c, cause)
	if writing && interrupted { // the append returns at once, and may know that it has written nothing
		<-c.done
	}
	select {
	case <-c.done:
		return c.result
	default:
	}
	if writing {
		return result[S, E]{err: &evtlog.UncertainError{Stream: es.log.Name(), Err: cause}}
	}
	return result[S, E]{err: es.failure(q.key, cause)}
}

func checkKey(key string) error {
	return evtlog.CheckFields([]evtlog.Field{evtlog.F(evtlog.KeyField, key)})
}

// failure returns the error of a call that has written nothing.
func (es *Entities[S, E]) failure(key string, cause error) error {
	if uncertain, ok := errors.AsType[*evtlog.UncertainError](cause); ok { // of another call's events
		cause = uncertain.Err
	}
	return fmt.Errorf("entity: the call for the key %q of %s has written nothing: %w", key, es.log.Name(), cause)
}

const (
	defaultIdle      = 10 * time.Minute
	defaultMaxActive = 10_000
)

// Config describes entities with the state S and the events E. The zero value of each field but
// Apply is its default.
type Config[S, E any] struct {
	// Apply changes a state by one event. A key begins with the zero S. Apply must use nothing but its
	// arguments, because each rebuild calls it again: put times and random numbers into the events.
	Apply func(*S, E)
	// Types names the types of the events. It is required if E is an interface. Without it, each
	// event is an E, and its record has no type. A record that [evtlog.Typed] would reject fails its key.
	Types evtlog.Types[E]
	// Clone returns a copy that shares nothing with its argument. It is required if S has a map, a
	// slice, a pointer or an interface.
	Clone func(S) S
	// Snapshot turns snapshots on, and is the version of Apply, such as "1". Change it whenever the same
	// events would give another state. A change of the type S needs no new version.
	//
	// A snapshot is the JSON of a state, of at most 1 MiB. It is stored after every 1,000 events of
	// a key, so that a rebuild reads only the later ones. A data directory with the in-process Redis stores
	// snapshots on disk; otherwise they are stored in Redis. All fields of S must be exported.
	Snapshot string
	// Idle is how long an unused entity stays in memory. The default is 10 minutes.
	Idle time.Duration
	// MaxActive is how many entities are in memory at most. A further key takes the place of the longest
	// unused one. If all have calls, its call fails with [evtlog.ErrOverloaded]. The default is 10,000.
	// evtlog does not measure states, so choose a lower value if they are large.
	MaxActive int
}

// check returns a [*evtlog.ConfigError] or nil. state is the shape of S.
func (c Config[S, E]) check(state shape) error {
	switch {
	case c.Apply == nil:
		return &evtlog.ConfigError{Field: "Apply", Reason: "it is nil", Hint: "give the function that changes a state by an event"}
	case c.Types == nil && reflect.TypeFor[E]().Kind() == reflect.Interface:
		return &evtlog.ConfigError{Field: "Types", Reason: "it is nil, and the events are an interface", Hint: "name each type of event"}
	case c.Clone == nil && state.shared != "":
		return &evtlog.ConfigError{Field: "Clone", Reason: "it is nil, and copies of the state would share " + state.shared, Hint: "give a function that copies that too"}
	case c.Snapshot != "" && state.lost != "":
		return &evtlog.ConfigError{Field: "Snapshot", Value: c.Snapshot, Reason: "JSON would lose " + state.lost, Hint: "use exported fields of concrete types, or add MarshalJSON and UnmarshalJSON"}
	case c.Idle < 0:
		return &evtlog.ConfigError{Field: "Idle", Value: c.Idle.String(), Reason: "it must not be negative"}
	case c.MaxActive < 0:
		return &evtlog.ConfigError{Field: "MaxActive", Value: fmt.Sprint(c.MaxActive), Reason: "it must not be negative"}
	case c.Types != nil:
		return c.Types.Check()
	}
	return nil
}

func (c Config[S, E]) withDefaults() Config[S, E] {
	c.Idle = cmp.Or(c.Idle, defaultIdle)
	c.MaxActive = cmp.Or(c.MaxActive, defaultMaxActive)
	if c.Clone == nil {
		c.Clone = func(state S) S { return state }
	}
	return c
}
