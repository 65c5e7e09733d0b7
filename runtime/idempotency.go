package runtime

import (
	"cmp"
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

const (
	defaultIdempotencyWindow = 5 * time.Minute
	// erasureTimeout limits the read that checks whether the original record of a duplicate append
	// was erased.
	erasureTimeout = 3 * time.Second
	// restartTimeout limits how long restartWindow delays a caller whose context has ended.
	restartTimeout = time.Second
)

func (s *Stream) idempotencyWindow() time.Duration {
	return cmp.Or(s.cfg.IdempotencyWindow, defaultIdempotencyWindow)
}

// restartWindow gives a retry that the archive could not confirm a new idempotency window. The original
// record may be archived, so its window could otherwise end while the caller still has to retry.
func (s *Stream) restartWindow(ctx context.Context, a *redislog.AtomicRequest) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restartTimeout)
	defer cancel()
	_ = s.redis.RestartWindow(ctx, a) // the append has failed already, and its next retry calls this again
}

// Lost implements [publisher.Log]. It reports whether the original record of a duplicate append was
// erased, or removed by another Redis client. Retention and expiry do not count.
func (g preconditionLog) Lost(ctx context.Context, id evtid.ID, epoch string) (bool, error) {
	s := g.stream
	live, _, err := s.redis.Page(ctx, id.Prev(), id, 1)
	if err != nil {
		return false, err
	}
	if len(live) > 0 {
		return false, nil
	}
	if epoch == "" {
		last, err := s.redis.Last(ctx) // trimming does not lower the last ID
		return last.Less(id), err
	}
	state, err := s.redis.State(ctx)
	if err != nil {
		return false, err
	}
	if state.Epoch != epoch {
		return false, evtlog.ErrRecovering
	}
	return state.Published.Less(id) || g.wasErased(ctx, id), nil
}

// wasErased reports whether the archive is known to lack a record below its watermark that has not
// expired. If the archive does not reply, the duplicate gets the same answer as before an erasure.
func (g preconditionLog) wasErased(ctx context.Context, id evtid.ID) bool {
	s := g.stream
	if s.archive == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, erasureTimeout)
	defer cancel()
	for r, err := range tier.SkipGaps(ctx, s.archive, s.name, archive.Range{After: id.Prev(), To: id, AtLeast: id, Key: g.key}) {
		return err == nil && r.ID != id
	}
	floor, err := s.archive.Floor(ctx, s.name)
	return err == nil && floor.Deleted.Less(id)
}
