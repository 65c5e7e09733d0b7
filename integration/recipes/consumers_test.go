package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func Example_consumersStart() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		mail := events.Handler(func(_ context.Context, d evtlog.Delivery, event any) error {
			switch event := event.(type) {
			case Placed:
				fmt.Printf("to %s: we received your order for a %s\n", d.Key(), event.Item)
			case Paid:
				fmt.Printf("to %s: thank you for paying %.2f\n", d.Key(), event.Total)
			}
			return nil // acknowledges the record
		})
		consumer, err := orders.Group("mail").Consume(ctx, mail, runtime.ConsumerConfig{})
		if err != nil {
			return err
		}
		return consumer.Drain(ctx)
	})
	// Output:
	// to ada: we received your order for a book
	// to ada: thank you for paying 12.50
	// to bob: we received your order for a lamp
	// to bob: thank you for paying 40.00
}

func Example_consumersOrdered() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		bill := func(_ context.Context, d evtlog.Delivery) error {
			if d.Key() != "ada" {
				return nil
			}
			fmt.Println(d.Key(), d.Type(), "attempt", d.Attempts)
			if d.Type() == "placed" && d.Attempts == 1 {
				return errors.New("billing is unavailable")
			}
			return nil
		}
		cfg := runtime.ConsumerConfig{Ordered: true, Workers: 64}
		consumer, err := orders.Group("billing").Consume(ctx, bill, cfg)
		if err != nil {
			return err
		}
		return consumer.Drain(ctx)
	})
	// Output:
	// ada placed attempt 1
	// ada placed attempt 2
	// ada paid attempt 1
}

func Example_consumersBatches() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		rows := 0
		insert := func(_ context.Context, batch []evtlog.Delivery) error {
			rows += len(batch) // write the batch in one database transaction here
			return nil
		}
		cfg := runtime.ConsumerConfig{Ordered: true, Workers: 500}
		consumer, err := orders.Group("sql").ConsumeBatches(ctx, insert, cfg)
		if err != nil {
			return err
		}
		if err := errors.Join(consumer.Drain(ctx), consumer.Stop(ctx)); err != nil {
			return err
		}
		fmt.Println(rows, "rows")
		return nil
	})
	// Output:
	// 4 rows
}

func TestReminderIsSentOnlyForAnUnpaidOrder(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	rt := evtlogtest.Start(t, runtime.Config{})
	orders := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/orders"})
	if err := appendOrders(ctx, orders); err != nil {
		t.Fatal(err)
	}
	if _, err := orders.Key("eve").Append(ctx, encode(Placed{"desk"})...); err != nil {
		t.Fatal(err)
	}
	reminded := make(chan string, 5)
	sendReminder := func(customer string) error {
		reminded <- customer
		return nil
	}

	remind := func(ctx context.Context, d evtlog.Delivery) error {
		if d.Type() != "placed" {
			return nil
		}
		for later, err := range orders.Key(d.Key()).Read(ctx, evtlog.Window{After: d.ID}) {
			if err != nil {
				return err
			}
			if later.Type() == "paid" {
				return nil // no reminder is needed
			}
		}
		return sendReminder(d.Key())
	}
	cfg := runtime.ConsumerConfig{Delay: 24 * time.Hour}
	_, err := orders.Group("reminders").Consume(ctx, remind, cfg)
	if err != nil {
		t.Fatal(err)
	}

	evtlogtest.Age(t, rt, 25*time.Hour)
	evtlogtest.Drain(t, rt)
	if got := wait.Receive(t, "a reminder", reminded); got != "eve" || len(reminded) > 0 {
		t.Errorf("reminded %s and %d others, want only eve", got, len(reminded))
	}
}
