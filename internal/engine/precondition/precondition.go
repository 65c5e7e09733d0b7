// Package precondition supplies the facts that an atomic append needs when Redis alone cannot decide its
// precondition.
//
// Normally a Lua script compares IfLast with the newest record, and looks up the idempotency key. That is not
// enough if the newest record has been trimmed, if the original of a duplicate append is no longer in Redis, or
// if Redis may have lost data. The publisher then asks a [Log], which can read all tiers and wait for recovery.
package precondition

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// erasureTimeout limits the read that checks whether the original record of a duplicate append was erased.
const erasureTimeout = 3 * time.Second

// Recovery makes Redis agree with the archive. Package recovery implements it, and documents the methods.
type Recovery interface {
	Await(context.Context) (redislog.State, error)
	AwaitKeys(context.Context) error
}

// Stream contains the parts of a stream that preconditions depend on. It is safe for concurrent use.
type Stream struct {
	Redis *redislog.Log
	// Archive is nil if this process has no archive for the stream.
	Archive  archive.Archive
	Reader   *logreader.Reader
	Recovery Recovery
	Activity *activity.Tracker
}

// LogFor returns the Log for one append.
func (s *Stream) LogFor(a *redislog.AtomicRequest) Log {
	return Log{stream: s, key: a.Key, isIdempotent: a.IdempotencyKey != ""}
}

// Log implements publisher.Log, which documents its methods.
type Log struct {
	stream *Stream
	key    string
	// isIdempotent is true if the append has an idempotency key.
	isIdempotent bool
}

// AwaitRecovery implements publisher.Log.
func (l Log) AwaitRecovery(ctx context.Context) error {
	l.stream.Activity.Touch() // if ctx ends first, the actor "recovery" finishes the work
	if l.isIdempotent {
		return l.stream.Recovery.AwaitKeys(ctx)
	}
	_, err := l.stream.Recovery.Await(ctx)
	return err
}

// DelayTrims implements publisher.Log.
func (l Log) DelayTrims(ctx context.Context, d time.Duration) error {
	return l.stream.Redis.DelayTrims(ctx, d)
}

// Last implements publisher.Log. It avoids reading records up to since when possible, because
// older records may be in a slow bucket.
func (l Log) Last(ctx context.Context, since evtid.ID, known evtlog.Record) (evtlog.Record, error) {
	s := l.stream
	survivesLossOfRedis := known.ID.IsZero() || known.Source == evtlog.Archived
	if survivesLossOfRedis && !since.IsZero() && !since.Less(known.ID) {
		newer, err := logreader.FirstRecord(ctx, s.Reader.ReadKey, l.key, evtlog.Window{After: since, To: evtid.Max, Reverse: true})
		if err == nil {
			if newer.ID.IsZero() {
				return known, nil
			}
			return newer, nil
		}
	}
	last, err := logreader.LastRecordThrough(ctx, s.Reader.ReadKey, l.key, evtid.Max)
	if e, ok := errors.AsType[*evtlog.UnreachableError](err); ok && s.Archive == nil {
		err = &evtlog.UnreachableError{Stream: e.Stream, After: e.After, To: e.To,
			Reason: "they were trimmed from Redis, and this process has no archive; set StreamConfig.Archive (archive in the server configuration), or append through a process that uses the archive"}
	}
	return last, err
}

// Lost implements publisher.Log. It reports whether the original record of a duplicate append was
// erased, or removed by another Redis client. Retention and expiry do not count.
func (l Log) Lost(ctx context.Context, id evtid.ID, epoch string) (bool, error) {
	s := l.stream
	live, _, err := s.Redis.Page(ctx, id.Prev(), id, 1)
	if err != nil {
		return false, err
	}
	if len(live) > 0 {
		return false, nil
	}
	if epoch == "" {
		last, err := s.Redis.Last(ctx) // trimming does not lower the last ID
		return last.Less(id), err
	}
	state, err := s.Redis.Epoch().State(ctx)
	if err != nil {
		return false, err
	}
	if state.Epoch != epoch {
		return false, evtlog.ErrRecovering
	}
	return state.Published.Less(id) || l.wasErased(ctx, id), nil
}

// wasErased reports whether the archive is known to lack a record below its watermark that has not
// expired. If the archive does not reply, the duplicate gets the same answer as before an erasure.
func (l Log) wasErased(ctx context.Context, id evtid.ID) bool {
	s := l.stream
	if s.Archive == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, erasureTimeout)
	defer cancel()
	for r, err := range tier.SkipGaps(ctx, s.Archive, s.Redis.Stream(), archive.Range{After: id.Prev(), To: id, AtLeast: id, Key: l.key}) {
		return err == nil && r.ID != id
	}
	floor, err := s.Archive.Floor(ctx, s.Redis.Stream())
	return err == nil && floor.Deleted.Less(id)
}
