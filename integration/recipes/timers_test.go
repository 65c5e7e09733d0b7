package recipes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

type InvoiceEvent any

type Issued struct {
	Cents int
	Due   time.Time
}
type Reminded struct{ Next time.Time }
type Settled struct{}

var invoiceEvents = evtlog.Types[InvoiceEvent]{
	"issued": Issued{}, "reminded": Reminded{}, "settled": Settled{},
}

type Invoice struct {
	Exists   bool
	RemindAt time.Time // zero if no reminder is needed
}

func (i *Invoice) Apply(event InvoiceEvent) {
	switch e := event.(type) {
	case Issued:
		i.Exists, i.RemindAt = true, e.Due // sets the timer
	case Reminded:
		i.RemindAt = e.Next // moves the timer
	case Settled:
		i.RemindAt = time.Time{} // cancels the timer
	}
}

func issue(cents int, due time.Time) func(Invoice) ([]InvoiceEvent, error) {
	return func(i Invoice) ([]InvoiceEvent, error) {
		if i.Exists {
			return nil, errors.New("the invoice already exists")
		}
		return []InvoiceEvent{Issued{Cents: cents, Due: due}}, nil
	}
}

func settle(i Invoice) ([]InvoiceEvent, error) {
	if i.RemindAt.IsZero() {
		return nil, errors.New("the invoice is not open")
	}
	return []InvoiceEvent{Settled{}}, nil
}

const week = 7 * 24 * time.Hour

var invoiceConfig = entity.Config[Invoice, InvoiceEvent]{
	Apply:    (*Invoice).Apply,
	Types:    invoiceEvents,
	Deadline: func(i Invoice) time.Time { return i.RemindAt },
	OnDeadline: func(_ Invoice, now time.Time) []InvoiceEvent {
		return []InvoiceEvent{Reminded{Next: now.Add(week)}}
	},
}

func Example_timersReminder() {
	withRuntime(func(ctx context.Context, rt *runtime.Runtime) error {
		stream, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/invoices"})
		if err != nil {
			return err
		}
		invoices, err := entity.Start(ctx, stream, invoiceConfig)
		if err != nil {
			return err
		}
		due := rt.Now().Add(100 * time.Millisecond)
		if _, err := invoices.Do(ctx, "inv-7", issue(1250, due)); err != nil {
			return err
		}

		for record, err := range stream.Follow(ctx, evtlog.ID{}) {
			if err != nil {
				return err
			}
			fmt.Println(record.Key(), record.Type())
			if record.Type() == "reminded" {
				break
			}
		}
		return nil
	})
	// Output:
	// inv-7 issued
	// inv-7 reminded
}

func TestRemindersRepeatUntilTheInvoiceIsSettled(t *testing.T) {
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/invoices"})
	invoices := evtlogtest.Entities(t, stream, invoiceConfig)
	nextWeek := func() {
		evtlogtest.Age(t, rt, week+time.Hour)
		evtlogtest.Drain(t, rt)
	}

	if _, err := invoices.Do(t.Context(), "inv-7", issue(1250, rt.Now().Add(week))); err != nil {
		t.Fatal(err)
	}
	nextWeek()
	nextWeek()
	if _, err := invoices.Do(t.Context(), "inv-7", settle); err != nil {
		t.Fatal(err)
	}
	nextWeek()

	var got []string
	for _, record := range evtlogtest.Records(t, stream) {
		got = append(got, record.Type())
	}
	if want := []string{"issued", "reminded", "reminded", "settled"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
