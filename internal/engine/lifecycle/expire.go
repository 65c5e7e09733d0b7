package lifecycle

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

// Name is the name of the actor, and of its lease.
const Name = "history"

// maxPause limits the time between two requests for the lease, and the backoff after a failed pass,
// which may cost an upload. maxLeasePause limits the backoff while Redis is away.
const maxPause, maxLeasePause = 30 * time.Second, 4 * time.Second

// keeper makes a pass at its start, at the first records, and at intervals. It is an actor of its own, so that a slow
// bucket does not hold up the archiver. Its lease lasts for one interval: any number of processes
// make one pass in each. The first pass needs no lease, because a killed process may have left it.
type keeper struct {
	self          *supervise.Self
	stream        Stream
	deadStreams   func(context.Context) ([]Stream, error)
	expire, every time.Duration
	owner         string
	failures      int
	// passed is true if its last pass has succeeded.
	passed bool
}

type tick struct{}

// Specs returns the actor that expires and uploads a stream and its dead-letter streams, which it
// lists with deadStreams in each cycle. It returns none if expire is zero and there is no bucket.
func Specs(stream Stream, deadStreams func(context.Context) ([]Stream, error), expire time.Duration, first *FirstUpload) []supervise.Spec {
	every := expiryStep(expire)
	b, hasBucket := stream.Archive.(tier.BucketArchive)
	if hasBucket && (expire == 0 || b.UploadEvery() < every) {
		every = max(b.UploadEvery(), time.Millisecond)
	}
	if every == 0 {
		return nil
	}
	owner := rand.Text()
	return []supervise.Spec{{Name: Name, Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		if hasBucket {
			first.keeper.Store(self.Component)
		}
		return &keeper{self: self, stream: stream, deadStreams: deadStreams, expire: expire, every: every, owner: owner}
	}}}
}

// expiryStep is the time whose records expire together. Each step rewrites an object.
func expiryStep(expire time.Duration) time.Duration { return min(time.Hour, expire/24) }

// expired returns the newest id that has expired at now.
func expired(now time.Time, expire time.Duration) evtid.ID {
	id, _ := evtid.Before(now.Add(-expire).Truncate(expiryStep(expire))) // zero before 1970
	return id
}

func (k *keeper) Receive(c actor.Context) {
	switch c.Message().(type) {
	case *actor.Started, tick:
		k.self.Ready()
		pause, err := k.pass(k.self.Context())
		k.passed = err == nil
		k.self.Report(err)
		if err != nil {
			k.release() // the bucket may reply to another process
		}
		k.self.After(pause, tick{})
	case firstRecords:
		k.passed = false // so the pass needs no lease, which a pass without records may have taken
		k.self.Send(tick{})
	case *actor.Stopping:
		k.release()
	}
}

func (k *keeper) release() {
	ctx, cancel := context.WithTimeout(k.self.WorkContext(), time.Second)
	defer cancel()
	_ = k.stream.Redis.ReleaseLease(ctx, Name, k.owner) // or it lapses
}

// pass returns the time until the next one.
func (k *keeper) pass(ctx context.Context) (time.Duration, error) {
	held, err := k.stream.Redis.AcquireLease(ctx, Name, k.owner, k.every)
	if err != nil {
		return k.backOff(maxLeasePause), err
	}
	if !held && k.passed { // only a pass of its own ends a failure
		return min(k.every, maxPause), nil
	}
	dead, err := k.deadStreams(ctx) // an error must not hold up the other streams
	for _, s := range append([]Stream{k.stream}, dead...) {
		failure := errors.Join(s.Expire(ctx, k.expire), s.tend(ctx))
		if failure != nil && err == nil {
			err = fmt.Errorf("the archive of %s grows until this is solved: %w", s.name(), failure)
		}
	}
	if err != nil {
		return k.backOff(maxPause), err
	}
	k.failures = 0
	return k.every, nil
}

// backOff counts a failure, and returns the time until the next pass.
func (k *keeper) backOff(limit time.Duration) time.Duration {
	k.failures++
	return min(k.every, limit, time.Second<<min(k.failures-1, 5))
}

// Expire removes the records that are older than expire from Redis, the archive and all groups. Zero keeps all.
func (s Stream) Expire(ctx context.Context, expire time.Duration) error {
	if expire == 0 {
		return nil
	}
	if err := s.expireRecords(ctx, expire); err != nil {
		return err
	}
	return s.expireCopies(ctx, expire)
}

// MayHaveExpired reports whether the archive may contain records that are older than expire, which must be positive.
func (s Stream) MayHaveExpired(ctx context.Context, expire time.Duration) (bool, error) {
	w, err := s.Archive.Watermark(ctx, s.name())
	if err != nil {
		return false, err
	}
	f, err := s.Archive.Floor(ctx, s.name())
	if err != nil {
		return false, err
	}
	return f.Deleted.Less(evtid.Earlier(w, expired(s.Redis.Clock().Now(), expire))), nil
}

// expireRecords removes the expired records from the live stream and the archive.
func (s Stream) expireRecords(ctx context.Context, expire time.Duration) error {
	due, err := s.MayHaveExpired(ctx, expire)
	if err != nil {
		return err
	}
	if !due {
		return nil
	}
	f, err := s.Archive.Floor(ctx, s.name())
	if err != nil {
		return err
	}
	cutoff, err := s.cutoff(ctx, expire)
	if err != nil {
		return err
	}
	through, err := s.trim(ctx, cutoff)
	if err != nil {
		return err
	}
	// The floor stays at or below the trim mark. The ids in between have no records, and would look
	// like records that another program has trimmed, and that groups have missed.
	mark, err := s.Redis.Trimmed(ctx)
	if err != nil {
		return err
	}
	through = evtid.Earlier(through, mark)
	if !f.Deleted.Less(through) {
		return nil
	}
	if s.Snapshots != nil {
		if err := s.Snapshots.Expire(ctx, s.name(), through); err != nil {
			return err
		}
	}
	late, err := s.Redis.LaggingGroups(ctx)
	if err != nil {
		return err
	}
	if err := s.Archive.Drop(ctx, s.name(), archive.Floor{Deleted: through}); err != nil {
		return err
	}
	for _, g := range late {
		if g.Filled.IsZero() {
			s.reportExpiredBeforeFirst(g.Group, f.Deleted, through)
		}
	}
	return nil
}

// cutoff returns the newest ID that has expired. The clocks of Redis and of this process must agree,
// so that a clock that jumps ahead deletes nothing.
func (s Stream) cutoff(ctx context.Context, expire time.Duration) (evtid.ID, error) {
	server, err := s.Redis.Time(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	return evtid.Earlier(expired(server, expire), expired(s.Redis.Clock().Now(), expire)), nil
}

// expireCopies removes the groups' copies of expired records. It follows the archive's floor, so it
// also completes a cycle that has failed.
func (s Stream) expireCopies(ctx context.Context, expire time.Duration) error {
	f, err := s.Archive.Floor(ctx, s.name())
	if err != nil {
		return err
	}
	if f.Deleted.IsZero() {
		return nil
	}
	dropped, err := s.Redis.DropUnreadCopies(ctx, f.Deleted)
	for _, g := range dropped {
		if g.Read.IsZero() {
			s.reportExpiredBeforeFirst(g.Group, evtid.ID{}, f.Deleted)
		}
	}
	if err != nil {
		return err
	}
	cutoff, err := s.cutoff(ctx, expire)
	if err != nil {
		return err
	}
	copies, err := s.Redis.ExpiredCopies(ctx, f.Deleted, cutoff)
	if err != nil {
		return err
	}
	for _, c := range copies {
		// The report comes first, so that a crash cannot hide the loss. A running handler may still succeed.
		span := c.Span()
		s.Observer.Emit(notice.Lost{
			Stream: s.name(), Group: c.Group, After: span.After, To: span.To, Uncertain: true,
			Reason: fmt.Sprintf("%d of them expired before the group had finished them", len(c.Records)),
		})
		if err := s.Redis.RemoveCopies(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// reportExpiredBeforeFirst is for a group that has read nothing. It begins with the oldest record that is
// left, and so meets no gap.
func (s Stream) reportExpiredBeforeFirst(group string, after, to evtid.ID) {
	s.Observer.Emit(notice.Lost{
		Stream: s.name(), Group: group, After: after, To: to, Uncertain: true,
		Reason: "they expired before the group had read its first record",
	})
}

// Lifetime has the settings that decide how long a stream has a record.
type Lifetime struct {
	Stream    evtlog.StreamName
	Retention evtlog.Keep
	Expire    time.Duration
	Archived  bool
}

// CheckDelay returns a [*evtlog.ConfigError] if the stream may remove a record before it is due.
func (l Lifetime) CheckDelay(delay time.Duration) error {
	var reason, hint string
	switch keep := l.Retention; {
	case delay <= 0:
		return nil
	case l.Expire > 0 && l.Expire <= delay:
		reason = fmt.Sprintf("the records of %s expire after %s, before they are handled", l.Stream, l.Expire)
		hint = "raise Expire well above the delay"
	case l.Archived:
		return nil
	case keep.For > 0 && keep.For <= delay:
		reason = fmt.Sprintf("%s has no archive, and its records are trimmed after %s, before they are handled", l.Stream, keep.For)
		hint = "give it an archive, or raise its retention well above the delay"
	case keep.Last > 0:
		reason = fmt.Sprintf("%s has no archive and keeps %d records, so a burst would trim records that wait", l.Stream, keep.Last)
		hint = "give it an archive, or a retention by age well above the delay"
	default:
		return nil
	}
	return &evtlog.ConfigError{Field: "Delay", Value: delay.String(), Reason: reason, Hint: hint}
}
