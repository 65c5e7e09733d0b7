package embedded_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// This example starts a runtime twice in the same directory, as if a program were restarted. The
// second run can read both records, and its consumer group resumes with the new record.
func Example() {
	dir, err := os.MkdirTemp("", "events")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	for _, customer := range []string{"ada", "bob"} {
		if err := sell(context.Background(), dir, customer); err != nil {
			fmt.Println(err)
		}
	}
	// Output:
	// mail for ada
	// orders: 1
	// mail for bob
	// orders: 2
}

func sell(ctx context.Context, dir, customer string) error {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	defer rt.Stop(ctx)
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	if err != nil {
		return err
	}
	mail := func(_ context.Context, d evtlog.Delivery) error {
		fmt.Println("mail for", d.Key())
		return nil
	}
	if _, err := orders.Group("mail").Consume(ctx, mail, runtime.ConsumerConfig{}); err != nil {
		return err
	}
	if _, err := orders.Key(customer).Append(ctx, evtlog.F("state", "paid")); err != nil {
		return err
	}
	if err := rt.Drain(ctx); err != nil {
		return err
	}
	n := 0
	for _, err := range orders.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return err
		}
		n++
	}
	fmt.Println("orders:", n)
	return nil
}
