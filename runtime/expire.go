package runtime

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
)

// openExpiryTimeout limits how long a slow or unavailable archive delays the opening of a stream with Expire.
const openExpiryTimeout = 5 * time.Second

func (s *Stream) newExpiryPolicy() *lifecycle.Policy {
	opened := s.redis.Clock().Now()
	return &lifecycle.Policy{
		Stream: s.tiers(), Expire: s.cfg.Expire, Store: s.positions, Logger: s.rt.cfg.Logger, Directory: s.rt.DataDirectory(),
		CheckStream: s.checkNoEntitiesExpire,
		WouldDelete: func(ctx context.Context) (bool, error) {
			n, err := s.countBefore(ctx, opened.Add(-s.cfg.Expire), 1)
			return n > 0, err
		},
	}
}

// checkNoEntitiesExpire rejects an Expire for a stream with the entity mark.
func (s *Stream) checkNoEntitiesExpire(ctx context.Context, expire time.Duration) error {
	if expire == 0 {
		return nil
	}
	marked, err := s.markStore().HasEntityMark(ctx)
	if err != nil {
		return err
	}
	if marked {
		return entitylog.RejectExpire(s.name, expire)
	}
	return nil
}

// adoptExpire stores a writer's Expire, or rejects it. If the archive is unavailable, the stream opens, and
// the regular expiry repeats the check before it deletes anything.
func (s *Stream) adoptExpire(ctx context.Context) error {
	if !s.archives() || s.cfg.asStored {
		return nil
	}
	step, timeout := &s.rt.firstExpiries, openExpiryTimeout
	if s.cfg.Expire == 0 {
		step, timeout = &s.rt.verifications, settingsTimeout
	}
	err := step.run(ctx, timeout, s.expiry.Adopt)
	if errors.As(err, new(*evtlog.ConfigError)) {
		return err
	}
	return nil
}

// expireAtOpen removes the records and dead letters that expired while no process had the stream open,
// so that the first readers and consumers do not receive them. After a failure, the regular expiry takes over.
func (s *Stream) expireAtOpen(ctx context.Context) {
	if s.cfg.Expire == 0 {
		return
	}
	for _, stream := range []*Stream{s, s.Dead()} {
		expire := func(ctx context.Context) error { return stream.tiers().ExpireIfDue(ctx, s.expiry) }
		if err := s.rt.firstExpiries.run(ctx, openExpiryTimeout, expire); err != nil {
			s.rt.cfg.Logger.Warn("expiry failed, expired records may still be delivered", "stream", stream.name, "err", err)
		}
	}
}

// PreviewExpire returns the number of records and dead letters, in all tiers, that are older than expire.
// Call it before you confirm that value with [Admin.ChangeSettings]. PreviewExpire changes nothing, and
// needs the archive with its bucket. If expire is zero, which keeps all records, the result is zero.
func (a Admin) PreviewExpire(ctx context.Context, expire time.Duration) (int64, error) {
	s := a.stream
	if err := checkExpire(expire, s.archive != nil); err != nil {
		return 0, err
	}
	if expire == 0 {
		return 0, nil
	}
	if err := a.CheckArchive(ctx); err != nil {
		return 0, err
	}
	return s.countBefore(ctx, s.redis.Clock().Now().Add(-expire), math.MaxInt64)
}

// countBefore counts the records and dead letters from before t, and may stop once it has found enough.
func (s *Stream) countBefore(ctx context.Context, t time.Time, enough int64) (total int64, err error) {
	through, _ := evtid.Before(t) // zero if t is before all IDs
	parts := []*Stream{s}
	for dead, err := range s.Admin().DeadStreams(ctx) {
		if err != nil {
			return 0, err
		}
		parts = append(parts, dead)
	}
	for _, part := range parts {
		n, err := part.tiers().CountThrough(ctx, through, enough-total)
		if err != nil {
			return 0, fmt.Errorf("cannot count the old records of %s: %w", part.name, err)
		}
		total += n
	}
	return total, nil
}

func checkExpire(expire time.Duration, hasArchive bool) error {
	switch {
	case expire != 0 && expire < time.Second:
		return configError("Expire", expire, "must be zero or at least 1s")
	case expire != 0 && !hasArchive:
		return configError("Expire", expire, "requires an archive; use Retention to delete old records from a stream without an archive")
	}
	return nil
}
