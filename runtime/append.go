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

// Last returns the ID of the newest record in Redis or the archive, or the zero ID if the stream is
// empty. Use the result for [evtlog.Precondition.IfLast]. With [Commit], Last considers only
// archived records. It returns the same errors as [Stream.Read].
func (s *Stream) Last(ctx context.Context) (evtlog.ID, error) {
	return s.last(ctx, "")
}

// lastThrough returns the ID of the key's newest record whose ID is at most to. In all unexported
// methods, an empty key means the whole stream.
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

// AppendAtomic appends the records as one unit if the precondition holds, and returns the ID of the
// last one. Either all records are written, with no other record between them, or none is. A call
// accepts 1 to 500 records and up to 1 MiB in total.
//
// With IfLast, at most one of the appends that name the same ID succeeds, across all processes. The
// others return an [*evtlog.ConflictError]. The check reads the archive if the newest record is no
// longer in Redis.
//
// With an IdempotencyKey, you can retry the call after any error, including an
// [*evtlog.UncertainError]. If an earlier call has written the records, the retry writes nothing
// and returns the original ID with duplicate set to true. A retry with different records returns
// [evtlog.ErrIdempotencyMismatch]. If the original records have since been lost or erased, a retry
// returns [evtlog.ErrNotArchived]; use a new IdempotencyKey to write them again. After Redis has
// restarted, failed over or lost its data, the call waits until the idempotency keys are restored
// from the archive.
//
// All other errors are the same as for [Stream.Append].
func (s *Stream) AppendAtomic(ctx context.Context, guard evtlog.Precondition, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	return s.appendAtomic(ctx, "", guard, records)
}

func (s *Stream) appendAtomic(ctx context.Context, key string, guard evtlog.Precondition, records [][]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	if err := s.writable("append"); err != nil {
		return evtlog.ID{}, false, err
	}
	return s.sendGuarded(ctx, newAtomic(key, guard, records))
}

// newAtomic builds an atomic append, and adds the key field to each record unless key is empty. It
// copies its arguments, because the publisher may still use them after the caller has given up. The
// records must have passed [Key.checkAll].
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

// sendAtomic submits an atomic append to the publisher. With Commit, it also waits for the archive.
func (s *Stream) sendAtomic(ctx context.Context, a *redislog.Atomic, log publisher.Log) (id evtlog.ID, repeated bool, err error) {
	a.Window = s.idempotencyWindow()
	id, repeated, err = s.writer.AppendAtomic(ctx, a, log)
	err = s.confirm(ctx, id, err)
	if repeated && errors.Is(err, errRemoved) { // the publisher has ruled out a loss, so the record has expired
		return id, true, nil
	}
	return id, repeated, err
}

// sendConditional is like sendAtomic, but after a conflict it waits until the conflicting record is
// readable. The caller needs that record to decide whether to retry.
func (s *Stream) sendGuarded(ctx context.Context, a *redislog.Atomic) (id evtlog.ID, repeated bool, err error) {
	id, repeated, err = s.sendAtomic(ctx, a, guardLog{s, a.Key})
	if conflict, ok := errors.AsType[*evtlog.ConflictError](err); ok {
		if err := s.awaitVisible(ctx, conflict.Last); err != nil {
			return evtlog.ID{}, false, fmt.Errorf("runtime: append to %s: nothing was written, because IfLast does not name the last record in redis: %w", s.name, err)
		}
	}
	return id, repeated, err
}

// preconditionLog implements [publisher.Log]. The publisher uses it when Redis alone cannot decide
// a precondition.
type guardLog struct {
	stream *Stream
	key    string
}

// Last avoids reading records up to since when possible, because older records may be in a slow
// bucket.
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
	// firstWaitCheck is how long a caller waits for the archive before it checks that Redis has not
	// lost the record. The interval doubles after each check, up to lastWaitCheck.
	firstWaitCheck = time.Second
	lastWaitCheck  = 8 * time.Second
	// stoppedWaitTimeout limits the final watermark lookup after the stream has stopped.
	stoppedWaitTimeout = time.Second
)

var (
	errInNeither = errors.New("redis does not have the record, and the archive has not reached it")
	errLost      = fmt.Errorf("%w: it has lost the record before it was archived; append it again", evtlog.ErrUnavailable)
	errRemoved   = errors.New("the archive lacks the record, which redis has lost or which was erased or has expired since")
)

// WaitArchived waits until the record with the given ID is in the archive, where it survives the
// loss of Redis. It asks the archiver, which may run in another process, to archive immediately.
// With [Commit], every append already does this.
//
// WaitArchived returns [evtlog.ErrNotArchived] if the archive has moved past the ID without storing
// the record, and an [*evtlog.ConfigError] if the stream has no archive. After any other error,
// call it again. Give ctx a deadline, because the call keeps waiting while the archive is
// unavailable.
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

// awaitArchive waits for the records to be archived and returns one error per ID, which is nil for
// an archived record.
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

// awaitTicket waits until t has a result. It returns an error only if it gives up before that.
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

// withArchiverError adds the local archiver's current error, if any, to err.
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

// isMissingEverywhere reports whether both Redis and the archive end before the record. On an idle
// stream, a wait for such a record would never end. Redis is checked first, so that a record that
// is archived and trimmed in the meantime is found in the archive.
func (s *Stream) inNeither(ctx context.Context, id evtid.ID) bool {
	live, _, err := s.redis.Page(ctx, id.Prev(), evtid.Max, 1)
	if err != nil || len(live) > 0 {
		return false
	}
	w, err := s.archive.Watermark(ctx, s.name)
	return err == nil && w.Less(id)
}

// acceptedByRedis reports whether an append that returned err has stored its record in Redis.
func inRedis(err error) bool { return err == nil || errors.Is(err, evtlog.ErrNotReplicated) }

// confirm turns the publisher's result into the result of the append. With [Commit], it waits for
// the archive.
func (s *Stream) confirm(ctx context.Context, id evtid.ID, err error) error {
	if s.cfg.Durability != Commit || !inRedis(err) {
		return err
	}
	if result := s.awaitArchive(ctx, id)[0]; result != nil {
		return s.unconfirmed(ctx, id, result)
	}
	return err
}

// confirmBatch is like confirm for the results of AppendBatch. It updates the receipts in place.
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

// unconfirmedError converts a failed wait for the archive into the error of an append. The append
// is rejected only if the record is known to be lost; otherwise its outcome is uncertain.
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

// Only one process archives a stream at a time. To wake that process, a caller that waits for the
// archive publishes the stream's name on a Pub/Sub channel. Pub/Sub can lose the request, so the
// caller sends it again at intervals.

// requestArchiving asks the archiver to run immediately, even if it is in another process.
func (s *Stream) requestArchiving(ctx context.Context) {
	s.archiveSoon()
	if !s.archiver.Active() {
		_ = s.redis.RequestArchiving(ctx)
	}
}

// archiveSoon wakes this process's archiver. A dead-letter stream can have an archiver although it
// is read-only.
func (s *Stream) archiveSoon() {
	if s.archives() || s.role == deadLetterRole {
		s.activity.Touch()
		s.archiver.Trigger()
	}
}

// archiveRequests runs the actor that subscribes to archive requests, for as long as this process
// archives at least one stream.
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

// leave removes s, and stops the actor if s was the last stream. It does nothing for a stream that
// has not joined.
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

// receiveArchiveRequests handles requests until ctx ends. It resubscribes after a failure instead
// of returning it, because a missed request only delays archiving.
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

// producerLog implements [producer.Log], which documents its methods.
type producerLog struct{ log Log }

// prepare builds the atomic append for one part of a batch. rest contains the records of the later
// parts.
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
	if err := s.awaitVisible(ctx, state.Last); err != nil { // the client treats the state as an acknowledgement
		return producer.State{}, fmt.Errorf("runtime: read the state of producer %q in %s: %w", name, s.name, err)
	}
	err = s.setRecent(ctx, &state)
	return state, err
}

// setRecent sets [producer.State.Recent]. It uses the Redis clock, on which record IDs are based.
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
