// Package poll is the loop of a component that runs at intervals, and at once when it is
// notified.
package poll

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/evtlog/evtlog/internal/supervise"
)

// maxPause limits the pause after failures, so that the component works again within five
// seconds after the server does.
const maxPause = 4 * time.Second

// Loop calls a function at intervals and on notification.
type Loop struct {
	// Every is the mean time between two calls. Each interval differs from it by up to a tenth,
	// so that the loops of many streams do not run at the same moment.
	Every time.Duration
	// Notify receives notifications, each of which leads to a call at once. It may be nil.
	Notify <-chan struct{}
}

// Run calls work at once, and then at each interval and notification, until ctx ends. full
// is false if a notification led to the call. Run reports each result to the supervisor. After
// a failure it calls work again, with growing pauses. No error ends it: the result is
// always nil, for supervise.Spec.Run to return.
func (l Loop) Run(ctx context.Context, work func(ctx context.Context, full bool) error) error {
	var due time.Time
	for failures := 0; ctx.Err() == nil; {
		full := !time.Now().Before(due)
		err := work(ctx, full)
		if ctx.Err() != nil {
			return nil
		}
		supervise.Report(ctx, err)
		if err != nil {
			due = time.Time{}
			_ = supervise.Wait(ctx, supervise.Backoff{Max: maxPause}.Delay(failures, rand.Float64()))
			failures++
			continue
		}
		failures = 0
		if full {
			due = time.Now().Add(l.Every + time.Duration((rand.Float64()-0.5)*0.2*float64(l.Every)))
		}
		l.wait(ctx, due)
	}
	return nil
}

// wait returns when the next call is due, on a notification, or when ctx ends.
func (l Loop) wait(ctx context.Context, due time.Time) {
	timer := time.NewTimer(time.Until(due))
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-l.Notify:
	}
}

// Notify sends to a channel with room for one notification. It never blocks.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
