package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

func Example_retriesDeadLetter() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if _, err := orders.Key("ada").Append(ctx, encode(Paid{12.5})...); err != nil {
			return err
		}
		mail := func(_ context.Context, d evtlog.Delivery) error {
			fmt.Println("mail to", d.Key(), "attempt", d.Attempts)
			return errors.New("mail server is down")
		}
		group := orders.Group("mail")
		cfg := runtime.ConsumerConfig{MaxDeliveries: 3, RetryMin: 10 * time.Millisecond}
		consumer, err := group.Consume(ctx, mail, cfg)
		if err != nil {
			return err
		}
		if err := errors.Join(consumer.Drain(ctx), consumer.Stop(ctx)); err != nil {
			return err
		}

		for dead, err := range group.DeadLetters(ctx) {
			if err != nil {
				return err
			}
			if !dead.Done() { // neither retried nor dropped
				fmt.Printf("%d attempts: %s\n", dead.Attempts, dead.Reason)
			}
		}
		retried, err := group.RetryAll(ctx)
		if err != nil {
			return err
		}
		fmt.Println("retried:", retried)

		repaired := func(_ context.Context, d evtlog.Delivery) error {
			fmt.Println("sent mail to", d.Key(), "attempt", d.Attempts)
			return nil
		}
		consumer, err = group.Consume(ctx, repaired, cfg)
		if err != nil {
			return err
		}
		return consumer.Drain(ctx)
	})
	// Output:
	// mail to ada attempt 1
	// mail to ada attempt 2
	// mail to ada attempt 3
	// 3 attempts: mail server is down
	// retried: 1
	// sent mail to ada attempt 1
}

func Example_retriesPermanentFailure() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		errNoAddress, errRateLimited := errors.New("no address"), errors.New("rate limited")
		sendMail := func(context.Context, string) error { return errNoAddress }

		mail := func(ctx context.Context, d evtlog.Delivery) error {
			ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
			defer cancel()
			err := sendMail(ctx, d.Key())
			switch {
			case errors.Is(err, errNoAddress):
				return evtlog.Dead("customer has no email address")
			case errors.Is(err, errRateLimited):
				return evtlog.RetryAfter(time.Minute, err)
			}
			return err // nil acknowledges; any other error is retried with backoff
		}
		consumer, err := orders.Group("mail").Consume(ctx, mail, runtime.ConsumerConfig{})
		if err != nil {
			return err
		}
		if err := errors.Join(consumer.Drain(ctx), consumer.Stop(ctx)); err != nil {
			return err
		}
		stats := consumer.Stats()
		fmt.Println(stats.Delivered, "attempts,", stats.Dead, "dead letters")
		return nil
	})
	// Output:
	// 4 attempts, 4 dead letters
}
