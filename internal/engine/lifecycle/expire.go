package lifecycle

import (
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/notice"
)

// ExpiryStep returns the granularity of expiry. Records expire in steps because each step rewrites
// a Parquet object.
func ExpiryStep(expire time.Duration) time.Duration { return min(time.Hour, expire/24) }

// newestExpiredID returns the newest ID that is due to expire at the given time.
func newestExpiredID(now time.Time, expire time.Duration) evtid.ID {
	id, _ := evtid.Before(now.Add(-expire).Truncate(ExpiryStep(expire))) // zero before 1970
	return id
}

// Expire removes the records up to cutoff from Redis, the archive and all consumer groups. Get
// cutoff from [Policy.Cutoff]. If it is zero, nothing is removed.
func (s Stream) Expire(ctx context.Context, cutoff evtid.ID) error {
	if cutoff.IsZero() {
		return nil
	}
	if err := s.expireRecords(ctx, cutoff); err != nil {
		return err
	}
	return s.expireCopies(ctx, cutoff)
}

// mayHaveExpired reports whether the archive may contain records up to cutoff.
func (s Stream) mayHaveExpired(ctx context.Context, cutoff evtid.ID) (bool, error) {
	watermark, err := s.Archive.Watermark(ctx, s.name())
	if err != nil {
		return false, err
	}
	f, err := s.Archive.Floor(ctx, s.name())
	if err != nil {
		return false, err
	}
	return f.Deleted.Less(evtid.Earlier(watermark, cutoff)), nil
}

// expireRecords removes the expired records from Redis and the archive.
func (s Stream) expireRecords(ctx context.Context, cutoff evtid.ID) error {
	due, err := s.mayHaveExpired(ctx, cutoff)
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
	through, err := s.trimExpired(ctx, cutoff)
	if err != nil {
		return err
	}
	// Do not raise the archive's floor above the last ID that was trimmed from Redis. The unused
	// IDs in between would be mistaken for records that expired before the groups read them.
	mark, err := s.Redis.Trimmed(ctx)
	if err != nil {
		return err
	}
	through = evtid.Earlier(through, mark)
	if !f.Deleted.Less(through) {
		return nil
	}
	if err := s.Redis.KeyIndex().DropLastIDs(ctx); err != nil {
		return err
	}
	lagging, err := s.Redis.CatchUp().LaggingGroups(ctx)
	if err != nil {
		return err
	}
	if err := s.Archive.Drop(ctx, s.name(), archive.Floor{Deleted: through}); err != nil {
		return err
	}
	for _, g := range lagging {
		if g.Filled.IsZero() {
			s.reportExpiredBeforeFirst(g.Group, f.Deleted, through)
		}
	}
	return nil
}

// expireCopies removes the consumer groups' copies of expired records. It uses the archive's stored
// floor, so that it also completes the work of an earlier cycle that failed.
func (s Stream) expireCopies(ctx context.Context, cutoff evtid.ID) error {
	f, err := s.Archive.Floor(ctx, s.name())
	if err != nil {
		return err
	}
	if f.Deleted.IsZero() {
		return nil
	}
	dropped, err := s.Redis.GroupCopies().DropUnread(ctx, f.Deleted)
	for _, g := range dropped {
		if g.Read.IsZero() {
			s.reportExpiredBeforeFirst(g.Group, evtid.ID{}, f.Deleted)
		}
	}
	if err != nil {
		return err
	}
	copies, err := s.Redis.GroupCopies().Expired(ctx, f.Deleted, cutoff)
	if err != nil {
		return err
	}
	for _, c := range copies {
		// The report comes first, so that a crash cannot hide the loss. A running handler may still succeed.
		span := c.Span()
		s.Observer.Emit(notice.Lost{
			Stream: s.name(), Group: c.Group, After: span.After, To: span.To, Uncertain: true,
			Reason: fmt.Sprintf("%d of these records expired before the group finished them", len(c.Records)),
		})
		if err := s.Redis.GroupCopies().Remove(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// reportExpiredBeforeFirst reports a loss for a group that has not read any record yet. Such a
// group starts at the oldest remaining record, and would not notice the gap itself.
func (s Stream) reportExpiredBeforeFirst(group string, after, to evtid.ID) {
	s.Observer.Emit(notice.Lost{
		Stream: s.name(), Group: group, After: after, To: to, Uncertain: true,
		Reason: "expired before the group read its first record",
	})
}

// Lifetime contains the settings that determine how long a stream keeps a record.
type Lifetime struct {
	Stream    evtlog.StreamName
	Retention evtlog.Keep
	Expire    time.Duration
	Archived  bool
}

// CheckDelay returns a [*evtlog.ConfigError] if the stream could remove a record before a consumer
// with the given delay handles it.
func (l Lifetime) CheckDelay(delay time.Duration) error {
	var reason, hint string
	switch keep := l.Retention; {
	case delay <= 0:
		return nil
	case l.Expire > 0 && l.Expire <= delay:
		reason = fmt.Sprintf("records of %s expire after %s, before they would be delivered", l.Stream, l.Expire)
		hint = "raise Expire well above the delay"
	case l.Archived:
		return nil
	case keep.For > 0 && keep.For <= delay:
		reason = fmt.Sprintf("%s has no archive, and its records are trimmed after %s, before they would be delivered", l.Stream, keep.For)
		hint = "add an archive, or raise the retention well above the delay"
	case keep.Last > 0:
		reason = fmt.Sprintf("%s has no archive and keeps only %d records, so a burst could trim records before they are delivered", l.Stream, keep.Last)
		hint = "add an archive, or use a time-based retention well above the delay"
	default:
		return nil
	}
	return &evtlog.ConfigError{Field: "Delay", Value: delay.String(), Reason: reason, Hint: hint}
}

// ExpireIfDue is [Stream.Expire] with the cutoff of policy. It does nothing unless the archive may contain expired records.
func (s Stream) ExpireIfDue(ctx context.Context, policy *Policy) error {
	cutoff, err := policy.Cutoff(ctx)
	if err != nil {
		return err
	}
	due, err := s.mayHaveExpired(ctx, cutoff)
	if err != nil {
		return err
	}
	if !due {
		return nil
	}
	return s.Expire(ctx, cutoff)
}
