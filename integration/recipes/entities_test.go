package recipes

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// CartEvent is one of the two types below.
type CartEvent any

type ItemAdded struct {
	Item string `json:"item"`
}

type CheckedOut struct {
	Customer string `json:"customer"`
}

var cartEvents = evtlog.Types[CartEvent]{
	"item-added":  ItemAdded{},
	"checked-out": CheckedOut{},
}

// Cart is the state of one cart. The zero value is a cart without any events.
type Cart struct {
	Items  []string
	Closed bool
}

func (c *Cart) Apply(event CartEvent) {
	switch e := event.(type) {
	case ItemAdded:
		c.Items = append(c.Items, e.Item)
	case CheckedOut:
		c.Closed = true
	}
}

func (c *Cart) Open() bool { return len(c.Items) > 0 && !c.Closed }

var cartConfig = entity.Config[Cart, CartEvent]{
	Apply: (*Cart).Apply,
	Types: cartEvents,
}

var errCartNotOpen = errors.New("the cart is not open")

func addItem(item string) func(Cart) ([]CartEvent, error) {
	return func(c Cart) ([]CartEvent, error) {
		if c.Closed {
			return nil, errCartNotOpen
		}
		return []CartEvent{ItemAdded{Item: item}}, nil
	}
}

func checkOut(customer string) func(Cart) ([]CartEvent, error) {
	return func(c Cart) ([]CartEvent, error) {
		if !c.Open() {
			return nil, errCartNotOpen
		}
		return []CartEvent{CheckedOut{Customer: customer}}, nil
	}
}

func Example_entitiesCart() {
	dir := must(os.MkdirTemp("", "carts"))
	defer os.RemoveAll(dir)

	ctx := context.Background()
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer rt.Stop(ctx)

	stream, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/carts"})
	if err != nil {
		log.Fatal(err)
	}
	carts, err := entity.Start(ctx, stream, cartConfig)
	if err != nil {
		log.Fatal(err)
	}

	result, err := carts.Do(ctx, "cart-1", addItem("tea"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("appended %+v, items: %d\n", result.Events, len(result.State().Items))

	_, err = carts.Do(ctx, "cart-2", checkOut("bob"))
	fmt.Println("cannot check out cart-2:", err)

	for range 2 {
		result, err := carts.DoOnce(ctx, "cart-1", "request-7", addItem("honey"))
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("events %+v, duplicate: %t\n", result.Events, result.Duplicate)
	}

	cart, _, err := carts.State(ctx, "cart-1")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%+v\n", cart)

	mail := cartEvents.Handler(func(_ context.Context, d evtlog.Delivery, event CartEvent) error {
		if e, ok := event.(CheckedOut); ok {
			fmt.Printf("mailing the receipt for %s to %s\n", d.Key(), e.Customer)
		}
		return nil // acknowledges the record
	})
	if _, err := stream.Group("mail").Consume(ctx, mail, runtime.ConsumerConfig{}); err != nil {
		log.Fatal(err)
	}
	if _, err := carts.Do(ctx, "cart-1", checkOut("ada")); err != nil {
		log.Fatal(err)
	}
	if err := rt.Drain(ctx); err != nil { // waits until the consumer has caught up
		log.Fatal(err)
	}
	// Output:
	// appended [{Item:tea}], items: 1
	// cannot check out cart-2: the cart is not open
	// events [{Item:honey}], duplicate: false
	// events [{Item:honey}], duplicate: true
	// {Items:[tea honey] Closed:false}
	// mailing the receipt for cart-1 to ada
}

// withRuntime runs an example in a temporary data directory. It prints any error, so that the
// example fails.
func withRuntime(example func(context.Context, *runtime.Runtime) error) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	dir := must(os.MkdirTemp("", "recipes"))
	defer os.RemoveAll(dir)
	rt := must(embedded.Start(ctx, dir, runtime.Config{}))
	err := example(ctx, rt)
	if err := errors.Join(err, rt.Stop(ctx)); err != nil {
		fmt.Println(err)
	}
}
