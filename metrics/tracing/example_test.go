package tracing_test

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/metrics/tracing"
	"github.com/evtlog/evtlog/runtime"
)

func Example() {
	var tracer tracing.Tracer // uses the provider that the program has set up

	notify := tracer.Handler(func(ctx context.Context, d evtlog.Delivery) error {
		return nil // spans made under ctx belong to "process cm/feed"
	})

	announce := func(ctx context.Context, feed *runtime.Stream) error {
		_, err := tracer.Append(ctx, feed, evtlog.F("event", "scored"))
		return err
	}
	_, _ = notify, announce
}
