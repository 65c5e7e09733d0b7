package recovery

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// If two live Redis servers use one archive, each keeps finding archived records that it has never
// stored, and is rolled back. The log stays correct, but appends fail and groups receive records
// twice, so an operator has to know.

const (
	// suspiciousRollbacks is the number of rollbacks without a data loss that reveals a second Redis. One
	// such rollback is normal, because a batch from before a loss can reach the archive late.
	suspiciousRollbacks = 2
	// secondRedisTimeout is how long a second Redis is reported after the last such rollback.
	secondRedisTimeout = time.Minute
)

// rollbacks counts the rollbacks that no data loss explains. It is safe for concurrent use.
type rollbacks struct {
	mu sync.Mutex
	// restarts is the result of [redislog.Log.Restarts] at the last rollback.
	restarts    int64
	unexplained int
	last        time.Time
}

// add records the rollback of a stream that was found in the given phase.
func (r *rollbacks) add(found redislog.Phase, restarts int64, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	mayHaveLostData := found == redislog.Missing || restarts != r.restarts
	r.restarts = restarts
	if mayHaveLostData {
		r.unexplained = 0
	}
	// An epoch also ends if the archive has newer group positions than Redis.
	endedWithoutLoss := found == redislog.Checking && !mayHaveLostData
	if found == redislog.Ready || endedWithoutLoss {
		r.unexplained++
		r.last = now
	}
}

func (r *rollbacks) revealSecondRedis(now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unexplained >= suspiciousRollbacks && now.Sub(r.last) < secondRedisTimeout
}

// SecondRedisErr returns an error if a process with another Redis has recently written the stream to
// the same archive. It performs no I/O.
func (r *Recoverer) SecondRedisErr() error {
	if !r.rollbacks.revealSecondRedis(time.Now()) {
		return nil
	}
	return fmt.Errorf("the archive keeps receiving records of %s from another Redis, so appends can fail and groups receive records twice; connect all processes to the same Redis", r.stream)
}

// CheckWatermark recovers a ready stream if the archive is ahead of Redis. Call it occasionally, because
// nothing else notices that another Redis has extended a stream that is idle or read-only in this
// process. It needs the archive, and uses Redis only if the archive's watermark has changed.
func (r *Recoverer) CheckWatermark(ctx context.Context) error {
	watermark, err := r.watermark(ctx)
	if err != nil {
		return err
	}
	if checked := r.checkedWatermark.Load(); watermark.IsZero() || checked != nil && *checked == watermark {
		return nil
	}
	state, err := r.log.Epoch().State(ctx)
	if err != nil {
		return err
	}
	if state.Ready() && state.Published.Less(watermark) {
		_, err = r.Sync(ctx)
		return err
	}
	r.checkedWatermark.Store(&watermark)
	return nil
}
