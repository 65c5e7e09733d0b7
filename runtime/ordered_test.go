package runtime_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestOrderedTakeoverAndSeekOnTheEmbeddedRedis(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	orders, stop := adasOrders(ctx)
	defer stop()
	g, cfg := orders.Group("g"), runtime.ConsumerConfig{Ordered: true, Workers: 4, Block: 50 * time.Millisecond}
	first := orPanic(g.Consume(ctx, func(context.Context, evtlog.Delivery) error { return evtlog.RetryAfter(time.Hour, nil) }, cfg))
	events := make(chan string, 10)
	standby := orPanic(g.Consume(ctx, evtlog.Typed(func(_ context.Context, _ evtlog.Delivery, event string) error {
		events <- event
		return nil
	}), cfg))
	for failures := range int64(2) {
		wait.For(t, "a failure", func() bool { return first.Stats().Failed > failures })
		if failures == 0 {
			orPanic(g.Seek(ctx, evtlog.ID{})) // it ends the backoff
		}
	}
	orPanic(0, first.Stop(ctx))
	orPanic(0, standby.Drain(ctx))
	if got := []string{<-events, <-events}; !slices.Equal(got, []string{"placed", "paid"}) {
		t.Errorf("the standby got %v", got)
	}
}
