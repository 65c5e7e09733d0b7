// Command minimal is the smallest producer and consumer. It appends one event to a stream in a data
// directory, waits until a consumer group has handled the event, and exits.
//
//	go run ./examples/minimal
//
// docs/develop/embedding.md explains the program.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// Paid is the event that is stored when a customer pays.
type Paid struct {
	Total float64 `json:"total"`
}

func main() {
	dir := flag.String("data", "events", "data directory")
	flag.Parse()
	if err := run(context.Background(), *dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, dir string) (err error) {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rt.Stop(context.WithoutCancel(ctx))) }()

	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	if err != nil {
		return err
	}

	// Produce: Append returns after the event has been synced to disk.
	paid, err := evtlog.Marshal(Paid{Total: 12.5})
	if err != nil {
		return err
	}
	if _, err := orders.Key("ada").Append(ctx, paid...); err != nil {
		return err
	}

	// Consume: the group "mail" resumes where the previous run stopped.
	mail := evtlog.Typed(func(_ context.Context, d evtlog.Delivery, paid Paid) error {
		fmt.Printf("%s: %s paid %.2f\n", d.ID, d.Key(), paid.Total)
		return nil // acknowledges the event
	})
	consumer, err := orders.Group("mail").Consume(ctx, mail, runtime.ConsumerConfig{})
	if err != nil {
		return err
	}
	return consumer.Drain(ctx) // waits until the group has handled every event
}
