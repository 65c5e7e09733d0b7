package runtime_test

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// A batch handler can store many records with one database statement.
func ExampleGroup_ConsumeBatches() {
	ctx := context.Background()
	orders, stop := adasOrders(ctx)
	defer stop()

	insert := func(_ context.Context, batch []evtlog.Delivery) error {
		for _, d := range batch {
			data, _ := d.Get("data")
			fmt.Println(d.Key(), data)
		}
		return nil
	}
	cfg := runtime.ConsumerConfig{Workers: 500, Ordered: true} // up to 500 records in a batch
	consumer := orPanic(orders.Group("reports").ConsumeBatches(ctx, insert, cfg))
	fmt.Println("drained:", consumer.Drain(ctx))
	// Output:
	// ada "placed"
	// ada "paid"
	// drained: <nil>
}
