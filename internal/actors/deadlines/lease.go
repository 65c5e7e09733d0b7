package deadlines

import (
	"context"
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// leaseTTL is how long other processes wait if the holder of the lease dies.
const leaseTTL = 3 * time.Second

// lease selects the process that wakes a stream's entities. It is separate from the archiver's
// lease, whose holder may run no entities.
//
// A sleeping scheduler lets the lease expire. Each other process then takes the lease in turn, brings
// its own index up to date, and sets its own alarm for the next deadline. If one process dies, the
// others still wake up in time, so nobody has to poll the lease of an idle stream.
type lease struct {
	redis *redislog.Log
	owner string

	held      bool
	checkedAt time.Time
}

// refresh tries to acquire or renew the lease, unless it has done so recently.
func (l *lease) refresh(ctx context.Context) (err error) {
	now := time.Now()
	if now.Sub(l.checkedAt) < leaseTTL/3 {
		return nil
	}
	l.held, err = l.redis.AcquireLease(ctx, name, l.owner, leaseTTL)
	if err != nil {
		return err
	}
	l.checkedAt = now
	return nil
}

func (l *lease) release() {
	if !l.held {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = l.redis.ReleaseLease(ctx, name, l.owner) // otherwise the lease expires
}
