package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

type Placed struct {
	Item string `json:"item"`
}

type Paid struct {
	Total float64 `json:"total"`
}

var events = evtlog.Types[any]{"placed": Placed{}, "paid": Paid{}}

// withOrders runs an example on the stream shop/orders in a temporary data directory. It prints any
// error, so that the example fails.
func withOrders(example func(context.Context, *runtime.Runtime, *runtime.Stream) error) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	dir, err := os.MkdirTemp("", "recipes")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	rt, err := embedded.Start(ctx, dir, runtime.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		panic(err)
	}
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	if err == nil {
		err = example(ctx, rt, orders)
	}
	if err := errors.Join(err, rt.Stop(ctx)); err != nil {
		fmt.Println(err)
	}
}

// encode returns the fields of an event.
func encode(event any) []evtlog.Field {
	fields, err := events.Marshal(event)
	if err != nil {
		panic(err)
	}
	return fields
}

// appendOrders appends the four events that the guides to reading and consuming assume.
func appendOrders(ctx context.Context, orders *runtime.Stream) error {
	_, adaErr := orders.Key("ada").AppendBatch(ctx, encode(Placed{"book"}), encode(Paid{12.5}))
	_, bobErr := orders.Key("bob").AppendBatch(ctx, encode(Placed{"lamp"}), encode(Paid{40}))
	return errors.Join(adaErr, bobErr)
}
