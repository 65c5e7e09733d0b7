package entity_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestDoForRejectsTheSameEffectTwiceInOneHandlerCall(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	payments := p.openPayments(runtime.StreamConfig{})
	pay(t, payments, 1)
	evtlogtest.Consume(t, payments.Group("credit"), func(ctx context.Context, d evtlog.Delivery) error {
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		_ = p.credit(cancelled, d) // a failed call may be retried
		err := errors.Join(
			p.credit(ctx, d),
			second(p.DoFor(ctx, "bob", d, "credit", deposit(1))),
			second(p.DoFor(ctx, "ada", d, "bonus", deposit(1))),
		)
		if err != nil {
			t.Errorf("attempt %d: %v", d.Attempts, err)
		}
		return p.credit(ctx, d)
	}, runtime.ConsumerConfig{MaxDeliveries: 2, RetryMin: time.Millisecond})
	check(t, p.rt.Drain(wait.Context(t)))
	letters := evtlogtest.Records(t, payments.Dead())
	if len(letters) != 1 || !strings.Contains(fmt.Sprint(letters[0].Fields), "already called DoFor") {
		t.Errorf("the dead letters are %v", letters)
	}
	p.wantBalance("ada", 2)
}

func TestDoForRejectsADeadLetter(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	payments := p.openPayments(runtime.StreamConfig{})
	wantErrorContaining(t, p.credit(t.Context(), evtlogtest.Delivery(payments.Dead().Name())), "is a dead letter")
	p.wantBalance("ada", 0)
}
