package recipes

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// receiptMailer sends one receipt per checkout, and records each recipient by record ID.
type receiptMailer map[evtlog.ID]string

func (sent receiptMailer) handle(_ context.Context, d evtlog.Delivery, event CartEvent) error {
	if e, ok := event.(CheckedOut); ok {
		sent[d.ID] = e.Customer
	}
	return nil
}

func TestClosedCartRejectsItems(t *testing.T) {
	var cart Cart
	cart.Apply(ItemAdded{Item: "tea"})
	cart.Apply(CheckedOut{Customer: "ada"})

	if _, err := addItem("honey")(cart); !errors.Is(err, errCartNotOpen) {
		t.Errorf("got %v, want errCartNotOpen", err)
	}
}

func TestRedeliverySendsOneReceipt(t *testing.T) {
	sent := receiptMailer{}
	handler := cartEvents.Handler(sent.handle)
	fields, err := cartEvents.Marshal(CheckedOut{Customer: "ada"})
	if err != nil {
		t.Fatal(err)
	}

	d := evtlogtest.Delivery("shop/carts", fields...)
	for range 2 {
		if err := handler(t.Context(), d); err != nil {
			t.Fatal(err)
		}
		d.Attempts++
	}
	if len(sent) != 1 || sent[d.ID] != "ada" {
		t.Errorf("sent %v, want one receipt to ada", sent)
	}
}

func TestCheckoutSendsAReceipt(t *testing.T) {
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{
		Name: "shop/carts", Archive: evtlogtest.NewArchive(),
	})
	carts := evtlogtest.Entities(t, stream, cartConfig)
	sent := receiptMailer{}
	handler := cartEvents.Handler(sent.handle)
	evtlogtest.Consume(t, stream.Group("mail"), handler, runtime.ConsumerConfig{})

	if _, err := carts.Do(t.Context(), "cart-1", addItem("tea")); err != nil {
		t.Fatal(err)
	}
	if _, err := carts.Do(t.Context(), "cart-1", checkOut("ada")); err != nil {
		t.Fatal(err)
	}
	evtlogtest.Drain(t, rt)

	if len(sent) != 1 {
		t.Errorf("sent %v, want one receipt", sent)
	}
}

func TestFailingReceiptIsDeadLettered(t *testing.T) {
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/carts"})
	fail := func(context.Context, evtlog.Delivery) error { return errors.New("mailbox full") }
	quickly := runtime.ConsumerConfig{MaxDeliveries: 2, RetryMin: time.Millisecond}
	evtlogtest.Consume(t, stream.Group("mail"), fail, quickly)

	if _, err := stream.Append(t.Context(), evtlog.F("data", `{"customer":"ada"}`)); err != nil {
		t.Fatal(err)
	}
	evtlogtest.Drain(t, rt)

	if dead := evtlogtest.Records(t, stream.Dead()); len(dead) != 1 {
		t.Errorf("got %d dead letters, want 1", len(dead))
	}
}

func TestCartSurvivesARestart(t *testing.T) {
	dir := t.TempDir()
	run := func(item string) Cart {
		rt, err := embedded.Start(t.Context(), dir, runtime.Config{})
		if err != nil {
			t.Fatal(err)
		}
		defer rt.Stop(t.Context())
		stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/carts"})
		carts := evtlogtest.Entities(t, stream, cartConfig)
		if _, err := carts.Do(t.Context(), "cart-1", addItem(item)); err != nil {
			t.Fatal(err)
		}
		cart, _, err := carts.State(t.Context(), "cart-1")
		if err != nil {
			t.Fatal(err)
		}
		return cart
	}

	run("tea")
	if cart := run("honey"); !slices.Equal(cart.Items, []string{"tea", "honey"}) {
		t.Errorf("the cart contains %v after a restart", cart.Items)
	}
}
