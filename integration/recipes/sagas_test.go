package recipes

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

type AccountEvent any

type Opened struct{ Cents int }
type Closed struct{}
type Received struct{ Cents int }

// Sent is stored in the payer's account, and starts a transfer.
type Sent struct {
	To    string
	Cents int
}

// Declined is stored in the payee's account, and starts a refund.
type Declined struct {
	From  string
	Cents int
}

var accountEvents = evtlog.Types[AccountEvent]{
	"opened": Opened{}, "closed": Closed{},
	"sent": Sent{}, "received": Received{}, "declined": Declined{},
}

type Account struct {
	Exists, Closed bool
	Cents          int
}

func (a *Account) Apply(event AccountEvent) {
	switch e := event.(type) {
	case Opened:
		a.Exists, a.Cents = true, e.Cents
	case Closed:
		a.Closed = true
	case Sent:
		a.Cents -= e.Cents
	case Received:
		a.Cents += e.Cents
	}
}

var accountConfig = entity.Config[Account, AccountEvent]{Apply: (*Account).Apply, Types: accountEvents}

func openAccount(cents int) func(Account) ([]AccountEvent, error) {
	return func(a Account) ([]AccountEvent, error) {
		if a.Exists {
			return nil, errors.New("the account already exists")
		}
		return []AccountEvent{Opened{Cents: cents}}, nil
	}
}

func send(to string, cents int) func(Account) ([]AccountEvent, error) {
	return func(a Account) ([]AccountEvent, error) {
		if err := evtlog.CheckKey(to); err != nil {
			return nil, err
		}
		if cents <= 0 || cents > a.Cents {
			return nil, errors.New("the amount must be positive, and at most the balance")
		}
		return []AccountEvent{Sent{To: to, Cents: cents}}, nil
	}
}

var errNoAccount = evtlog.Dead("the account does not exist") // dead-letters the delivery

func credit(from string, cents int) func(Account) ([]AccountEvent, error) {
	return func(a Account) ([]AccountEvent, error) {
		switch {
		case !a.Exists:
			return nil, errNoAccount
		case a.Closed:
			return []AccountEvent{Declined{From: from, Cents: cents}}, nil
		}
		return []AccountEvent{Received{Cents: cents}}, nil
	}
}

func refund(cents int) func(Account) ([]AccountEvent, error) {
	return func(a Account) ([]AccountEvent, error) {
		if !a.Exists {
			return nil, errNoAccount
		}
		return []AccountEvent{Received{Cents: cents}}, nil
	}
}

func transfers(accounts *entity.Entities[Account, AccountEvent]) evtlog.Handler {
	return accountEvents.Handler(func(ctx context.Context, d evtlog.Delivery, event AccountEvent) error {
		var err error
		switch e := event.(type) {
		case Sent:
			_, err = accounts.DoFor(ctx, e.To, d, "credit", credit(d.Key(), e.Cents))
		case Declined:
			_, err = accounts.DoFor(ctx, e.From, d, "refund", refund(e.Cents))
		}
		return err
	})
}

func Example_sagasTransfer() {
	withRuntime(func(ctx context.Context, rt *runtime.Runtime) error {
		stream, err := rt.Open(ctx, runtime.StreamConfig{Name: "bank/accounts"})
		if err != nil {
			return err
		}
		accounts, err := entity.Start(ctx, stream, accountConfig)
		if err != nil {
			return err
		}
		group := stream.Group("transfers")
		cfg := runtime.ConsumerConfig{Workers: 8, MaxDeliveries: -1}
		if _, err := group.Consume(ctx, transfers(accounts), cfg); err != nil {
			return err
		}

		for _, key := range []string{"ada", "bob"} {
			if _, err := accounts.Do(ctx, key, openAccount(100)); err != nil {
				return err
			}
		}
		if _, err := accounts.DoOnce(ctx, "ada", "request-1", send("bob", 30)); err != nil {
			return err
		}
		for range 2 {
			if err := rt.Drain(ctx); err != nil {
				return err
			}
			bob, _, err := accounts.State(ctx, "bob")
			if err != nil {
				return err
			}
			fmt.Println("bob's balance is", bob.Cents)
			if _, err := group.Seek(ctx, evtlog.ID{}); err != nil {
				return err
			}
		}
		return nil
	})
	// Output:
	// bob's balance is 130
	// bob's balance is 130
}

func TestDeclinedTransferIsRefunded(t *testing.T) {
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "bank/accounts"})
	accounts := evtlogtest.Entities(t, stream, accountConfig)
	evtlogtest.Consume(t, stream.Group("transfers"), transfers(accounts), runtime.ConsumerConfig{})
	given := func(key string, events ...AccountEvent) {
		store := func(Account) ([]AccountEvent, error) { return events, nil }
		if _, err := accounts.Do(t.Context(), key, store); err != nil {
			t.Fatal(err)
		}
	}

	given("bob", Opened{}, Closed{})
	given("ada", Opened{Cents: 100}, Sent{To: "bob", Cents: 30})
	evtlogtest.Drain(t, rt)

	if ada, _, err := accounts.State(t.Context(), "ada"); ada.Cents != 100 {
		t.Errorf("got %+v, %v; want 100 cents", ada, err)
	}
}

func TestRedeliveredTransferDoesNotRecreateAnErasedAccount(t *testing.T) {
	ctx := wait.Context(t)
	rt := must(embedded.Start(ctx, t.TempDir(), runtime.Config{}))
	defer rt.Stop(ctx)
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "bank/accounts"})
	accounts := evtlogtest.Entities(t, stream, accountConfig)
	evtlogtest.Consume(t, stream.Group("transfers"), transfers(accounts), runtime.ConsumerConfig{MaxDeliveries: -1})
	must(accounts.Do(ctx, "ada", openAccount(100)))
	must(accounts.Do(ctx, "bob", openAccount(100)))
	must(accounts.Do(ctx, "ada", send("bob", 30)))
	evtlogtest.Drain(t, rt)

	must(stream.Erase(ctx, "bob"))
	must(stream.Group("transfers").Seek(ctx, evtlog.ID{}))
	evtlogtest.Drain(t, rt)

	records, dead := evtlogtest.Records(t, stream), evtlogtest.Records(t, stream.Dead())
	if len(records) != 2 || len(dead) != 0 {
		t.Errorf("got the records %v and the dead letters %v, want ada's two records and no dead letter", records, dead)
	}
}
