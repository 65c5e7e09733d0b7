package recipes_test

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

func Example_readingAll() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		for record, err := range orders.Read(ctx, evtlog.Window{}) {
			if err != nil {
				return err
			}
			event, err := events.Unmarshal(record)
			if err != nil {
				return err
			}
			fmt.Printf("%s %s %+v\n", record.Key(), record.Type(), event)
		}
		return nil
	})
	// Output:
	// ada placed {Item:book}
	// ada paid {Total:12.5}
	// bob placed {Item:lamp}
	// bob paid {Total:40}
}

func Example_readingWindow() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		window, err := evtlog.Since(time.Now().Add(-24 * time.Hour))
		if err != nil {
			return err
		}
		window.Reverse, window.Limit = true, 10
		for record, err := range orders.Key("ada").Read(ctx, window) {
			if err != nil {
				return err
			}
			fmt.Println(record.Key(), record.Type())
		}
		return nil
	})
	// Output:
	// ada paid
	// ada placed
}

func Example_readingKeys() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		for key, err := range orders.Keys(ctx, "", "") {
			if err != nil {
				return err
			}
			fmt.Println(key)
		}
		return nil
	})
	// Output:
	// ada
	// bob
}

func Example_readingFollow() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		show := func(record evtlog.Record) {
			fmt.Println(record.Key(), record.Type())
			if record.Type() == "paid" {
				cancel()
			}
		}
		for record, err := range orders.Key("ada").Follow(ctx, evtlog.ID{}) {
			if err != nil {
				log.Print(err)
				continue // Follow resumes by itself
			}
			show(record)
		}
		return nil
	})
	// Output:
	// ada placed
	// ada paid
}

func Example_readingRebuild() {
	withOrders(func(ctx context.Context, _ *runtime.Runtime, orders *runtime.Stream) error {
		if err := appendOrders(ctx, orders); err != nil {
			return err
		}
		var mu sync.Mutex
		counts := map[string]int{}
		ready := make(chan struct{})
		markReady := sync.OnceFunc(func() { close(ready) })

		go func() {
			for page, err := range runtime.FollowPages(ctx, orders, evtlog.ID{}) {
				if err != nil {
					log.Print(err)
					continue
				}
				mu.Lock()
				for _, record := range page.Records {
					counts[record.Type()]++
				}
				mu.Unlock()
				if page.UpToDate {
					markReady()
				}
			}
		}()

		select {
		case <-ready:
		case <-ctx.Done():
			return ctx.Err()
		}
		mu.Lock()
		fmt.Println(counts)
		mu.Unlock()
		return nil
	})
	// Output:
	// map[paid:2 placed:2]
}

func Example_readingSubscribe() {
	withOrders(func(ctx context.Context, rt *runtime.Runtime, orders *runtime.Stream) error {
		announcements, err := rt.Subscribe(ctx, "shop")
		if err != nil {
			return err
		}
		paid, err := events.Marshal(Paid{Total: 12.5})
		if err != nil {
			return err
		}
		if _, err := orders.Key("ada").Announce(ctx, "paid", paid...); err != nil {
			return err
		}
		for a, err := range announcements {
			if err != nil {
				log.Print(err)
				continue // Subscribe reconnects by itself
			}
			fmt.Println(a.Event, a.Extra)
			break // a real subscriber continues until ctx ends
		}
		return nil
	})
	// Output:
	// paid [{key ada} {type paid} {data {"total":12.5}}]
}

func Example_readingPublish() {
	withOrders(func(ctx context.Context, rt *runtime.Runtime, orders *runtime.Stream) error {
		id, err := orders.Key("ada").Append(ctx, encode(Paid{12.5})...)
		if err != nil {
			return err
		}
		announcement := evtlog.Announcement{Event: "paid", Job: id.String(), ID: id}
		receivers, err := rt.Publish(ctx, "shop", announcement)
		fmt.Println(receivers)
		return err
	})
	// Output:
	// 0
}
