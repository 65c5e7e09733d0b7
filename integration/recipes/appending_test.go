package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

func Example_appendingEvent() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		placed, err := events.Marshal(Placed{Item: "book"})
		if err != nil {
			return err
		}
		ada := orders.Key("ada")
		id, err := ada.Append(ctx, placed...)
		if err != nil {
			return err
		}
		for record, err := range ada.Read(ctx, evtlog.Window{To: id}) {
			if err != nil {
				return err
			}
			fmt.Println(record.Fields)
		}
		return nil
	})
	// Output:
	// [{key ada} {type placed} {data {"item":"book"}}]
}

func Example_appendingIdempotent() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		ada, placed, paid := orders.Key("ada"), encode(Placed{"book"}), encode(Paid{12.5})
		once := evtlog.Precondition{IdempotencyKey: "checkout-4f1c"}
		for range 2 {
			_, duplicate, err := ada.AppendAtomic(ctx, once, placed, paid)
			if err != nil {
				return err
			}
			fmt.Println("duplicate:", duplicate)
		}
		return nil
	})
	// Output:
	// duplicate: false
	// duplicate: true
}

func Example_appendingIfLast() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		ada, paid := orders.Key("ada"), encode(Paid{12.5})
		last, err := ada.Last(ctx)
		if err != nil {
			return err
		}
		for _, writer := range []string{"first", "second"} {
			_, _, err := ada.AppendAtomic(ctx, evtlog.Precondition{IfLast: &last}, paid)
			switch {
			case errors.Is(err, evtlog.ErrConflict):
				fmt.Println(writer, "writer: conflict")
			case err != nil:
				return err
			default:
				fmt.Println(writer, "writer: appended")
			}
		}
		return nil
	})
	// Output:
	// first writer: appended
	// second writer: conflict
}

func Example_appendingResolve() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		ada, paid := orders.Key("ada"), encode(Paid{12.5})
		id, err := ada.Append(ctx, paid...)
		var uncertain *evtlog.UncertainError
		if errors.As(err, &uncertain) {
			resolve, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
			defer cancel()
			id, err = uncertain.ID, ada.Resolve(resolve, uncertain.ID)
		}
		if err != nil {
			return err
		}
		fmt.Println("written:", !id.IsZero())
		return nil
	})
	// Output:
	// written: true
}
