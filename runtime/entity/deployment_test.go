package entity_test

import (
	"context"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestStepThatAnOldReleaseCannotReadReachesTheNewRelease(t *testing.T) {
	t.Parallel()
	type gifted struct{ Amount, Bonus int }
	current := evtlog.Types[gifted]{"gifted": {}}
	for name, previous := range map[string]evtlog.Types[deposited]{"a new type": {"deposited": {}}, "a new field": {"gifted": {}}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := wait.Context(t)
			p := oneProcess(t, config{})
			payments := p.openPayments(runtime.StreamConfig{})
			gift, err := current.Marshal(gifted{Amount: 2, Bonus: 3})
			check(t, err)
			check(t, second(payments.Append(ctx, gift...)))
			check(t, second(payments.Append(ctx, evtlog.F("untyped", "1"))))

			// When the second record is dead-lettered, the usual backoff would have used up the gift's attempts too.
			cfg := runtime.ConsumerConfig{Name: "pod", MaxDeliveries: 3, RetryMin: time.Millisecond, RetryMax: time.Hour}
			handle := previous.Handler(func(ctx context.Context, d evtlog.Delivery, e deposited) error {
				return second(p.DoFor(ctx, "ada", d, "gift", deposit(e.Amount)))
			})
			old := evtlogtest.Consume(t, payments.Group("gifts"), func(ctx context.Context, d evtlog.Delivery) error {
				if d.Type() == "" {
					return evtlog.RetryAfter(10*time.Millisecond, nil)
				}
				return handle(ctx, d)
			}, cfg)
			wait.For(t, "a dead letter", func() bool { return len(evtlogtest.Records(t, payments.Dead())) > 0 })
			check(t, old.Stop(ctx))

			evtlogtest.Consume(t, payments.Group("gifts"), current.Handler(func(ctx context.Context, d evtlog.Delivery, e gifted) error {
				return second(p.DoFor(ctx, "ada", d, "gift", deposit(e.Amount+e.Bonus)))
			}), cfg)
			check(t, p.rt.Drain(ctx))
			p.wantBalance("ada", 5)
		})
	}
}
