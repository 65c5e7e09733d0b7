package recipes

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

func Example_retentionTrimAndErase() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "events")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer rt.Stop(ctx)

	orders, err := rt.Open(ctx, runtime.StreamConfig{
		Name:      "shop/orders",
		Retention: evtlog.KeepFor(time.Hour), // trims Redis
		Expire:    90 * 24 * time.Hour,       // deletes from every tier
	})
	if err != nil {
		log.Fatal(err)
	}
	for _, customer := range []string{"ada", "bob", "ada"} {
		_, err := orders.Append(ctx, evtlog.F(evtlog.KeyField, customer))
		if err != nil {
			log.Fatal(err)
		}
	}

	trimmed, err := orders.Trim(ctx, evtlog.KeepLast(1))
	if err != nil {
		log.Fatal(err)
	}
	erased, err := orders.Erase(ctx, "ada")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("trimmed", trimmed, "and erased", erased)
	// Output: trimmed 2 and erased 2
}
