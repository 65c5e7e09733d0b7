package runtime

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/producer"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/runtime/internal/archivewait"
)

// Last returns the id of the newest record in Redis or the archive, or the zero ID if there is no
// record. It is the id that [evtlog.Precondition.IfLast] is compared with. Errors are those of [Stream.Read].
// With [Commit], Last returns the newest archived record.
func (s *Stream) Last(ctx context.Context) (evtlog.ID, error) {
	return s.last(ctx, "")
}

// lastThrough returns the newest id up to an id. Here and below, the key "" means the whole stream.
func (s *Stream) lastThrough(ctx context.Context, key string, to evtlog.ID) (evtlog.ID, error) {
	last, err := s.lastRecordThrough(ctx, key, to)
	return last.ID, err
}

// lastRecordThrough is lastThrough for a caller that also needs the record's Source.
func (s *Stream) lastRecordThrough(ctx context.Context, key string, to evtlog.ID) (evtlog.Record, error) {
	last, err := s.first(ctx, key, evtlog.Window{To: to, Reverse: true})
	gap := tier.AsGap(err)
	switch {
	case gap == nil:
		return last, err
	case gap.After.IsZero():
		return evtlog.Record{}, nil
	}
	return s.lastRecordThrough(ctx, key, gap.After)
}

// AppendAtomic appends all records or none, with no other record between them, if the guard holds.
// It returns the id of the last one. It takes 1 to 500 records, of 1 MiB together. repeated is true
// if an earlier append with the same IdempotencyKey has written the records, and this one nothing.
//
// Of all appends with the same IfLast, from any process, at most one succeeds. The others
// return an [*evtlog.ConflictError]. IfLast needs the archive if the key's newest record is not in
// Redis. The other errors are those of [Stream.Append]. With an IdempotencyKey it is safe to repeat
// the call after any error, an [*evtlog.UncertainError] included. The repeat of an append that was
// lost or erased since returns [evtlog.ErrNotArchived]: to write it again, use a new IdempotencyKey.
// A repeat with other records returns [evtlog.ErrIdempotencyMismatch]. After a restart, a failover or a
// wipe of Redis, an append with an IdempotencyKey waits until the keys are restored from the archive.
func (s *Stream) AppendAtomic(ctx context.Context, guard evtlog.Precondition, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	return s.appendAtomic(ctx, "", guard, records)
}

func (s *Stream) appendAtomic(ctx context.Context, key string, guard evtlog.Precondition, records [][]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	if err := s.writable("append"); err != nil {
		return evtlog.ID{}, false, err
	}
	return s.sendGuarded(ctx, newAtomic(key, guard, records))
}

// newAtomic copies its arguments, because the writer may outlive the call of an append. The copies
// get the key, unless it is "". The records must have passed [Key.checkAll].
func newAtomic(key string, guard evtlog.Precondition, records [][]evtlog.Field) *redislog.Atomic {
	if guard.IfLast != nil {
		guard.IfLast = new(*guard.IfLast)
	}
	added := 0 // fields that a record may gain
	if key != "" {
		added++
	}
	if guard.IdempotencyKey != "" {
		added++
	}
	a := &redislog.Atomic{Precondition: guard, Key: key}
	for _, fields := range records {
		own := make([]evtlog.Field, 0, len(fields)+added)
		if key != "" && !slices.ContainsFunc(fields, isKeyField) {
			own = append(own, evtlog.F(evtlog.KeyField, key))
		}
		a.Records = append(a.Records, evtlog.Record{Fields: append(own, fields...)})
	}
	return a
}

// sendAtomic gives an atomic append to the writer, and waits as the stream's Durability says.
func (s *Stream) sendAtomic(ctx context.Context, a *redislog.Atomic, log publisher.Log) (id evtlog.ID, repeated bool, err error) {
	a.Window = s.idempotencyWindow()
	id, repeated, err = s.writer.AppendAtomic(ctx, a, log)
	err = s.confirm(ctx, id, err)
	if repeated && errors.Is(err, errRemoved) { // the publisher has ruled out a loss, so the record has expired
		return id, true, nil
	}
	return id, repeated, err
}

// sendGuarded is sendAtomic for callers that are told the last id after a conflict. They must be able
// to read that record before they try again.
func (s *Stream) sendGuarded(ctx context.Context, a *redislog.Atomic) (id evtlog.ID, repeated bool, err error) {
	id, repeated, err = s.sendAtomic(ctx, a, guardLog{s, a.Key})
	if conflict, ok := errors.AsType[*evtlog.ConflictError](err); ok {
		if err := s.awaitVisible(ctx, conflict.Last); err != nil {
			return evtlog.ID{}, false, fmt.Errorf("runtime: append to %s: nothing was written, because IfLast does not name the last record in redis: %w", s.name, err)
		}
	}
	return id, repeated, err
}

// guardLog implements [publisher.Log].
type guardLog struct {
	stream *Stream
	key    string
}

// Last reads only the records above since, if it can: the older ones may be in a slow bucket.
func (g guardLog) Last(ctx context.Context, since evtid.ID, known evtlog.Record) (evtlog.Record, error) {
	s := g.stream
	survivesLossOfRedis := known.ID.IsZero() || known.Source == evtlog.Archived
	if survivesLossOfRedis && !since.IsZero() && !since.Less(known.ID) {
		newer, err := s.first(ctx, g.key, evtlog.Window{After: since, To: evtid.Max, Reverse: true})
		if err == nil {
			if newer.ID.IsZero() {
				return known, nil
			}
			return newer, nil
		}
	}
	last, err := s.lastRecordThrough(ctx, g.key, evtid.Max)
	if e, ok := errors.AsType[*evtlog.UnreachableError](err); ok && s.archive == nil {
		err = &evtlog.UnreachableError{Stream: e.Stream, After: e.After, To: e.To,
			Reason: "they have left Redis, and this process lacks their archive; set StreamConfig.Archive (for serve: archive), or append through a process that has it"}
	}
	return last, err
}

// first returns the ID and the Source of the first record that a read yields, or the zero Record.
func (s *Stream) first(ctx context.Context, key string, w evtlog.Window) (evtlog.Record, error) {
	w.Limit = 1
	for r, err := range s.reader.ReadKey(ctx, key, w) {
		return evtlog.Record{ID: r.ID, Source: r.Source}, err
	}
	return evtlog.Record{}, nil
}

const (
	// firstWaitCheck is the time after which a waiting caller checks that its record can still
	// arrive. The time doubles after each check, up to lastWaitCheck.
	firstWaitCheck = time.Second
	lastWaitCheck  = 8 * time.Second
	// stoppedWaitTimeout limits the last question to the archive after a stop.
	stoppedWaitTimeout = time.Second
)

var (
	errInNeither = errors.New("redis does not have the record, and the archive has not reached it")
	errLost      = fmt.Errorf("%w: it has lost the record before it was archived; append it again", evtlog.ErrUnavailable)
	errRemoved   = errors.New("the archive lacks the record, which redis has lost or which was erased or has expired since")
)

// WaitArchived returns nil once the archive has the record, which then survives the loss of Redis.
// It asks the archiver, in whichever process, to archive at once. With [Commit], each append does this.
//
// The error is [evtlog.ErrNotArchived] if the archive has passed the id without the record, and an
// [*evtlog.ConfigError] if the stream has no archive. After any other error, call it again. Give
// ctx a deadline: WaitArchived waits for an archive that is away.
func (s *Stream) WaitArchived(ctx context.Context, id evtlog.ID) error {
	switch {
	case s.archive == nil:
		return bad("Archive", "nil", "WaitArchived needs the archive of "+string(s.name))
	case id.IsZero():
		return bad("id", id, "the zero id names no record; pass the result of an append")
	}
	if err := s.awaitArchive(ctx, id)[0]; err != nil {
		return fmt.Errorf("runtime: wait for %s in the archive of %s: %w", id, s.name, err)
	}
	return nil
}

// awaitArchive returns the result of an [archivewait.Ticket] for each id, or the reason why the wait has ended.
func (s *Stream) awaitArchive(ctx context.Context, ids ...evtid.ID) []error {
	tickets := make([]*archivewait.Ticket, len(ids))
	for i, id := range ids {
		tickets[i] = s.waiters.Add(id)
	}
	results := make([]error, 0, len(ids))
	for i, t := range tickets {
		if err := s.awaitTicket(ctx, t); err != nil {
			s.waiters.Cancel(tickets[i:]...)
			return append(results, slices.Repeat([]error{err}, len(ids)-i)...)
		}
		results = append(results, t.Err())
	}
	return results
}

// awaitTicket returns nil once t has its result, and otherwise the reason to give up.
func (s *Stream) awaitTicket(ctx context.Context, t *archivewait.Ticket) error {
	pause := firstWaitCheck
	check := time.NewTimer(pause)
	defer check.Stop()
	stopped := s.ended.Done()
	for {
		select {
		case <-t.Done():
			return nil
		case <-ctx.Done():
			return s.withArchiverError(context.Cause(ctx))
		case <-stopped:
			if !s.archivedBeforeStop(ctx, t.ID) {
				return s.withArchiverError(evtlog.ErrStopped)
			}
			stopped = nil
		case <-check.C:
			if s.inNeither(ctx, t.ID) {
				return errInNeither
			}
			s.requestArchiving(ctx)
			pause = min(2*pause, lastWaitCheck)
			check.Reset(pause)
		}
	}
}

// withArchiverError adds the reason why this process fails to archive, if it does.
func (s *Stream) withArchiverError(err error) error {
	if cause := s.archiver.Err(); cause != nil {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}

func (s *Stream) archivedBeforeStop(ctx context.Context, id evtid.ID) bool {
	ctx, cancel := context.WithTimeout(ctx, stoppedWaitTimeout)
	defer cancel()
	w, err := s.archive.Watermark(ctx, s.name)
	return err == nil && !w.Less(id)
}

// inNeither reports whether Redis has neither the record nor a later one, and the archive has not reached
// it. On an idle stream it never would. Redis is asked first, because a trim follows the archiving.
func (s *Stream) inNeither(ctx context.Context, id evtid.ID) bool {
	live, _, err := s.redis.Page(ctx, id.Prev(), evtid.Max, 1)
	if err != nil || len(live) > 0 {
		return false
	}
	w, err := s.archive.Watermark(ctx, s.name)
	return err == nil && w.Less(id)
}

// inRedis reports whether the error of an append says that Redis has the record.
func inRedis(err error) bool { return err == nil || errors.Is(err, evtlog.ErrNotReplicated) }

// confirm returns the outcome of an append, given that of the publisher. With [Commit] it waits for the archive.
func (s *Stream) confirm(ctx context.Context, id evtid.ID, err error) error {
	if s.cfg.Durability != Commit || !inRedis(err) {
		return err
	}
	if result := s.awaitArchive(ctx, id)[0]; result != nil {
		return s.unconfirmed(ctx, id, result)
	}
	return err
}

// confirmBatch is confirm for the results of AppendBatch. It changes the receipts.
func (s *Stream) confirmBatch(ctx context.Context, receipts []evtlog.Receipt, err error) error {
	if s.cfg.Durability != Commit {
		return err
	}
	var written []*evtlog.Receipt
	var ids []evtid.ID
	for i, r := range receipts {
		if inRedis(r.Err) {
			written = append(written, &receipts[i])
			ids = append(ids, r.ID)
		}
	}
	for i, result := range s.awaitArchive(ctx, ids...) {
		if result == nil {
			continue
		}
		written[i].Err = s.unconfirmed(ctx, ids[i], result)
		if inRedis(err) {
			err = fmt.Errorf("runtime: not all of %d records for %s are archived, see the receipts; the first: %w", len(receipts), s.name, written[i].Err)
		}
	}
	return err
}

// unconfirmed returns the error of an append whose wait for the archive has failed with result.
func (s *Stream) unconfirmed(ctx context.Context, id evtid.ID, result error) error {
	if errors.Is(result, evtlog.ErrNotArchived) {
		f, err := s.archive.Floor(ctx, s.name)
		if err == nil && f.Dropped.Less(id) {
			return &evtlog.RejectedError{Stream: s.name, ID: id, Err: errLost}
		}
		result = errRemoved
	}
	return &evtlog.UncertainError{Stream: s.name, ID: id, Err: fmt.Errorf("redis has accepted it, but the archive has not confirmed it: %w", result)}
}

// A caller that waits for the archive publishes the stream's name on one channel, to which each
// archiving process subscribes. If that request is lost, the caller repeats it.

// requestArchiving asks the archiver to work at once, in whichever process it runs.
func (s *Stream) requestArchiving(ctx context.Context) {
	s.archiveSoon()
	if !s.archiver.Active() {
		_ = s.redis.RequestArchiving(ctx)
	}
}

// archiveSoon notifies the archiver of this process. A dead stream is ReadOnly, but can have one.
func (s *Stream) archiveSoon() {
	if s.archives() || s.name.IsDead() {
		s.activity.Touch()
		s.archiver.Trigger()
	}
}

// archiveRequests has the actor that receives the requests, while this process archives a stream.
type archiveRequests struct {
	mu      sync.Mutex
	streams []*Stream
	actors  []*supervise.Component // none or one
}

func (r *archiveRequests) join(ctx context.Context, s *Stream) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams = append(r.streams, s)
	if len(r.actors) == 0 {
		r.actors, err = s.rt.system.Root().Start(context.WithoutCancel(ctx), s.rt.archiveRequestsSpec())
	}
	return err
}

// leave may be called twice, and without join.
func (r *archiveRequests) leave(ctx context.Context, s *Stream) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams = slices.DeleteFunc(r.streams, func(other *Stream) bool { return other == s })
	if len(r.streams) == 0 {
		err = abort(ctx, r.actors...)
		r.actors = nil
	}
	return err
}

func (rt *Runtime) archiveRequestsSpec() supervise.Spec {
	return supervise.Spec{Name: "redis/archiverequests", New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(c actor.Context) {
			if _, ok := c.Message().(*actor.Started); ok {
				self.Go(rt.receiveArchiveRequests)
				self.Ready()
			}
		})
	}}
}

// receiveArchiveRequests subscribes again after each failure, which only delays the waiting callers.
func (rt *Runtime) receiveArchiveRequests(ctx context.Context) error {
	var pause time.Duration
	for attempt := -1; supervise.Wait(ctx, pause) == nil; {
		began := time.Now()
		err := rt.client.ArchiveRequests(ctx, func(name evtlog.StreamName) {
			if s := rt.Stream(name); s != nil {
				s.archiveSoon()
			}
		})
		rt.cfg.Logger.Debug("the subscription to requests for archiving has ended", "error", err)
		attempt = nextAttempt(attempt, pause, time.Since(began))
		pause = reconnect.Delay(attempt, rand.Float64())
	}
	return nil
}

// ProducerLog connects the idempotent producers and the long batches of package httplog to a stream or
// a key. A program uses [evtlog.Precondition.IdempotencyKey] instead.
func ProducerLog(log Log) producer.Log { return producerLog{log} }

// producerLog implements [producer.Log], which documents its methods.
type producerLog struct{ log Log }

// prepare returns the atomic append of one part of a batch.
func (l producerLog) prepare(guard evtlog.Precondition, records, rest [][]evtlog.Field) (*Stream, *redislog.Atomic, error) {
	s, key, err := l.log.scope()
	if err == nil && key != "" {
		err = s.Key(key).checkAll(records)
	}
	if err != nil {
		return nil, nil, err
	}
	a := newAtomic(key, guard, records)
	for _, fields := range rest {
		a.Rest = append(a.Rest, evtlog.Record{Fields: fields})
	}
	return s, a, s.writable("append")
}

func (l producerLog) AppendConditional(ctx context.Context, guard evtlog.Precondition, records, rest [][]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	s, a, err := l.prepare(guard, records, rest)
	if err != nil {
		return evtlog.ID{}, false, err
	}
	return s.sendGuarded(ctx, a)
}

func (l producerLog) Append(ctx context.Context, part producer.Part, records, rest [][]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	s, a, err := l.prepare(evtlog.Precondition{IdempotencyKey: part.IdempotencyKey()}, records, rest)
	if err != nil {
		return evtlog.ID{}, false, err
	}
	a.Part = &part
	id, repeated, err = s.sendAtomic(ctx, a, guardLog{s, a.Key})
	if unexpected, ok := errors.AsType[*producer.StateError](err); ok {
		if err := s.setRecent(ctx, &unexpected.State); err != nil {
			return evtlog.ID{}, false, err
		}
	}
	return id, repeated, err
}

func (l producerLog) State(ctx context.Context, name string) (producer.State, error) {
	s, key, err := l.log.scope()
	if err != nil {
		return producer.State{}, err
	}
	state, err := s.redis.Producer(ctx, wire.ProducerHash(key, name))
	if err != nil {
		return producer.State{}, err
	}
	if err := s.awaitVisible(ctx, state.Last); err != nil { // the client takes the state for a confirmation
		return producer.State{}, fmt.Errorf("runtime: read the state of producer %q in %s: %w", name, s.name, err)
	}
	err = s.setRecent(ctx, &state)
	return state, err
}

// setRecent sets [producer.State.Recent] by the clock of Redis, which also makes the ids.
func (s *Stream) setRecent(ctx context.Context, state *producer.State) error {
	if state.Next == nil {
		return nil
	}
	now, err := s.redis.Time(ctx)
	if err != nil {
		return err
	}
	restored, err := s.redis.KeysRestoredThrough(ctx)
	state.Recent = now.Sub(state.Last.Time()) < s.idempotencyWindow() && restored.Less(state.Last)
	return err
}
