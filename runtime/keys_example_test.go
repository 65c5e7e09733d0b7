package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// openOrders opens an empty stream with an archive.
func openOrders(ctx context.Context) (orders *runtime.Stream, stop func()) {
	rt, stop := startInNewDirectory(ctx)
	return orPanic(rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})), stop
}

func ExampleStream_Key() {
	ctx := context.Background()
	orders, stop := openOrders(ctx)
	defer stop()

	for i, customer := range []string{"ada", "bob", "ada"} {
		if _, err := orders.Key(customer).Append(ctx, evtlog.F("order", fmt.Sprint(i))); err != nil {
			panic(err)
		}
	}
	for rec, err := range orders.Key("ada").Read(ctx, evtlog.Window{}) {
		fmt.Println(rec.Fields, err)
	}
	// Output:
	// [{key ada} {order 0}] <nil>
	// [{key ada} {order 2}] <nil>
}

func ExampleKey_AppendAtomic() {
	ctx := context.Background()
	orders, stop := openOrders(ctx)
	defer stop()

	order := orders.Key("order-7")
	last, err := order.Last(ctx)
	if err != nil {
		panic(err)
	}
	placed := orPanic(evtlog.Marshal(map[string]string{"state": "placed"}))
	paid := orPanic(evtlog.Marshal(map[string]string{"state": "paid"}))
	guard := evtlog.Guard{IfLast: &last, IdempotencyKey: "request-1"}
	id, _, err := order.AppendAtomic(ctx, guard, placed, paid)
	fmt.Println("first:", err)

	again, repeated, err := order.AppendAtomic(ctx, guard, placed, paid)
	fmt.Println("repeated:", repeated, "same id:", again == id, err)

	_, _, err = order.AppendAtomic(ctx, evtlog.Guard{IfLast: &last}, placed)
	fmt.Println("another request conflicts:", errors.Is(err, evtlog.ErrConflict))
	// Output:
	// first: <nil>
	// repeated: true same id: true <nil>
	// another request conflicts: true
}

func ExampleStream_WaitArchived() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	orders, stop := openOrders(ctx)
	defer stop()

	id, err := orders.Append(ctx, evtlog.F("event", "paid"))
	if err == nil {
		err = orders.WaitArchived(ctx, id)
	}
	fmt.Println("archived:", err == nil)
	// Output: archived: true
}

func ExampleStream_Admin() {
	ctx := context.Background()
	orders, stop := openOrders(ctx)
	defer stop()

	id := orPanic(orders.Append(ctx, evtlog.F("state", "paid")))
	info := orPanic(orders.Admin().Info(ctx))
	fmt.Println("records in Redis:", info.Length, "the last one is ours:", info.Last == id)
	// Output: records in Redis: 1 the last one is ours: true
}
