package runtime

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// skipAfterTimeout is how long an optionalStep is skipped after it has timed out.
const skipAfterTimeout = time.Minute

var errStepSkipped = errors.New("skipped because the archive recently failed to reply in time")

// optionalStep is a step of Open that needs the archive, and that the stream's actors repeat later.
// After a timeout, the step is skipped for a while, so that an outage does not delay each of
// thousands of streams. The zero value is ready to use, and is safe for concurrent use.
type optionalStep struct{ timedOutAt atomic.Pointer[time.Time] }

func (o *optionalStep) isSkipped() bool {
	at := o.timedOutAt.Load()
	return at != nil && time.Since(*at) < skipAfterTimeout
}

func (o *optionalStep) run(ctx context.Context, timeout time.Duration, step func(context.Context) error) error {
	if o.isSkipped() {
		return errStepSkipped
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := step(ctx)
	if err != nil && time.Since(began) >= timeout {
		o.timedOutAt.Store(new(time.Now()))
	}
	return err
}
