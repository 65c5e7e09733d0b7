package runtime

import (
	"cmp"
	"context"
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
)

const (
	defaultIdempotencyWindow = 5 * time.Minute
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
	_ = s.redis.IdempotencyKeys().RestartWindow(ctx, a) // the append has failed already, and its next retry calls this again
}
