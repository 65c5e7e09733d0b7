package recipes

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// Unpaid is a read model of all invoices. The zero value describes an empty stream.
type Unpaid struct {
	Cents map[string]int // by invoice
	Total int
}

func (u *Unpaid) Apply(key string, event InvoiceEvent) {
	if u.Cents == nil {
		u.Cents = map[string]int{}
	}
	switch e := event.(type) {
	case Issued:
		u.Cents[key] = e.Cents
		u.Total += e.Cents
	case Settled:
		u.Total -= u.Cents[key]
		delete(u.Cents, key)
	}
}

func Example_readModelsUnpaid() {
	withRuntime(func(ctx context.Context, rt *runtime.Runtime) error {
		stream := must(rt.Open(ctx, runtime.StreamConfig{Name: "shop/invoices"}))
		invoices := must(entity.Start(ctx, stream, invoiceConfig))
		unpaid := entity.NewView(invoices, (*Unpaid).Apply)

		for _, key := range []string{"inv-1", "inv-2", "inv-3"} {
			if _, err := invoices.Do(ctx, key, issue(1250, rt.Now().Add(week))); err != nil {
				return err
			}
		}
		if _, err := invoices.Do(ctx, "inv-2", settle); err != nil {
			return err
		}

		var keys []string
		var total int
		query := func(u Unpaid) { keys, total = slices.Sorted(maps.Keys(u.Cents)), u.Total }
		if err := unpaid.Read(ctx, query); err != nil {
			return err
		}
		fmt.Println("unpaid:", keys, "total:", total)
		return nil
	})
	// Output:
	// unpaid: [inv-1 inv-3] total: 2500
}
