package recipes

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestReplyOfAnActorAcknowledgesRetriesOrDeadLetters(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	system := actor.NewActorSystem()
	defer system.Shutdown()
	got := make(chan string, 100)
	pid := system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		d, ok := c.Message().(evtlog.Delivery)
		if !ok {
			return
		}
		got <- d.Key()
		switch {
		case d.Key() == "busy" && d.Attempts == 1:
			c.Respond(errors.New("not now"))
		case d.Key() == "bad":
			c.Respond(evtlog.Dead("never"))
		default:
			c.Respond(nil)
		}
	}))

	rt := must(runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: redistest.Start(t).URL()}}))
	defer rt.Stop(ctx)
	orders := must(rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"}))
	consumer := must(orders.Group("rooms").Consume(ctx, toActor(system.Root, pid), runtime.ConsumerConfig{RetryMin: time.Millisecond, MinIdle: time.Hour}))
	for _, key := range []string{"good", "busy", "bad"} {
		must(orders.Key(key).Append(ctx, evtlog.F("n", "1")))
	}
	must(0, consumer.Drain(ctx))
	var keys []string
	for len(got) > 0 {
		keys = append(keys, <-got)
	}
	slices.Sort(keys)
	if !slices.Equal(keys, []string{"bad", "busy", "busy", "good"}) {
		t.Errorf("the actor has got %q", keys)
	}
	if letter := must(orders.Dead().Last(ctx)); letter.IsZero() {
		t.Error("the refusal has made no dead letter")
	}
}
