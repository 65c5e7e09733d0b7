package evtlogtest_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

const day = 24 * time.Hour

// A cart is an entity whose events are its statuses. It is abandoned if it is still open after a day.
func TestCartsAreAbandonedAfterADay(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/carts"})
	carts := evtlogtest.Entities(t, stream, entity.Config[string, string]{Apply: func(status *string, next string) { *status = next }})
	change := func(ctx context.Context, cart, from, to string) error {
		_, err := carts.Do(ctx, cart, func(status string) ([]string, error) {
			if status != from {
				return nil, nil
			}
			return []string{to}, nil
		})
		return err
	}
	abandon := func(ctx context.Context, d evtlog.Delivery) error { return change(ctx, d.Key(), "open", "abandoned") }
	evtlogtest.Consume(t, stream.Group("abandon"), abandon, runtime.ConsumerConfig{Delay: day})

	for _, cart := range []string{"ada", "bob"} {
		if err := change(t.Context(), cart, "", "open"); err != nil {
			t.Fatal(err)
		}
		evtlogtest.Age(t, rt, 13*time.Hour)
		evtlogtest.Drain(t, rt)
	}
	for cart, want := range map[string]string{"ada": "abandoned", "bob": "open"} {
		if status, _, err := carts.State(t.Context(), cart); status != want || err != nil {
			t.Errorf("the cart of %s is %q, %v", cart, status, err)
		}
	}
}

// Age also expires records.
func TestOldOrdersExpire(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	orders := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/orders", Archive: evtlogtest.NewArchive(), Expire: 30 * day})
	for _, customer := range []string{"ada", "bob"} {
		if _, err := orders.Key(customer).Append(t.Context()); err != nil {
			t.Fatal(err)
		}
		evtlogtest.Age(t, rt, 20*day)
	}
	var customers []string
	for _, r := range evtlogtest.Records(t, orders) {
		customers = append(customers, r.Key())
	}
	if !slices.Equal(customers, []string{"bob"}) {
		t.Errorf("the orders of %q are left", customers)
	}
}
