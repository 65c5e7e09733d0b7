package evtlogtest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

// shop is the application under test. It records the recipient of each order's confirmation mail.
type shop struct{ mails []string }

type order struct {
	Customer string `json:"customer"`
}

func (s *shop) mail(_ context.Context, _ evtlog.Delivery, o order) error {
	if o.Customer == "" {
		return evtlog.Dead("an order without a customer")
	}
	s.mails = append(s.mails, o.Customer)
	return nil
}

// A handler is an ordinary function, so a test can call it without a runtime.
func TestHandlerRefusesOrdersWithoutCustomer(t *testing.T) {
	t.Parallel()
	var s shop
	if err := evtlog.Typed(s.mail)(t.Context(), evtlogtest.Delivery("shop/orders", evtlog.F("data", `{"customer":"ada"}`))); err != nil {
		t.Error(err)
	}
	var dead *evtlog.DeadError
	if err := evtlog.Typed(s.mail)(t.Context(), evtlogtest.Delivery("shop/orders")); !errors.As(err, &dead) {
		t.Errorf("got %v", err)
	}
}

// Start and Drain test the whole path from Append to the handler.
func TestOrdersAreMailed(t *testing.T) {
	t.Parallel()
	var s shop
	rt := evtlogtest.Start(t, runtime.Config{})
	orders := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/orders"})
	evtlogtest.Consume(t, orders.Group("mail"), evtlog.Typed(s.mail), runtime.ConsumerConfig{})
	if _, err := orders.Append(t.Context(), evtlog.F("data", `{"customer":"ada"}`)); err != nil {
		t.Fatal(err)
	}
	evtlogtest.Drain(t, rt)
	if len(s.mails) != 1 || s.mails[0] != "ada" {
		t.Errorf("mails went to %q", s.mails)
	}
}

// With an in-memory archive, a test can read records that have been trimmed from Redis.
func TestOldOrdersAreFound(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	orders := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/orders", Retention: evtlog.KeepLast(1), Archive: evtlogtest.NewArchive()})
	for range 5 {
		if _, err := orders.Append(t.Context(), evtlog.F("data", `{"customer":"ada"}`)); err != nil {
			t.Fatal(err)
		}
	}
	if err := orders.ArchiveAndTrim(t.Context()); err != nil { // archive and trim now
		t.Fatal(err)
	}
	records := evtlogtest.Records(t, orders)
	if len(records) != 5 || records[0].Source != evtlog.Archived {
		t.Errorf("found %d, the oldest in the %s", len(records), records[0].Source)
	}
}

// A record whose handler always fails is moved to the dead-letter stream.
func TestFailingOrdersAreDeadLettered(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	orders := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/orders"})
	handler := func(context.Context, evtlog.Delivery) error { return errors.New("the mail server is down") }
	evtlogtest.Consume(t, orders.Group("mail"), handler, runtime.ConsumerConfig{MaxDeliveries: 2, RetryMin: time.Millisecond, RetryMax: time.Millisecond})
	if _, err := orders.Append(t.Context()); err != nil {
		t.Fatal(err)
	}
	evtlogtest.Drain(t, rt)
	if dead := evtlogtest.Records(t, orders.Dead()); len(dead) != 1 {
		t.Errorf("%d dead letters", len(dead))
	}
}

// An erasure needs a bucket, which may be a temporary directory.
func TestOrdersOfACustomerAreErased(t *testing.T) {
	t.Parallel()
	store, err := history.New(evtlogtest.NewArchive(), history.Config{Bucket: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	rt := evtlogtest.Start(t, runtime.Config{})
	orders := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/orders", Archive: store})
	for _, customer := range []string{"ada", "bob"} {
		if _, err := orders.Key(customer).Append(t.Context(), evtlog.F("data", `{}`)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := orders.Erase(t.Context(), "ada"); err != nil {
		t.Fatal(err)
	}
	if records := evtlogtest.Records(t, orders); len(records) != 1 || records[0].Key() != "bob" {
		t.Errorf("the stream has %v", records)
	}
}
