package recipes

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/metrics"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

func Example_monitoringEndpoints() {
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

	registry := prometheus.NewRegistry()
	registry.MustRegister(metrics.New(rt), metrics.NewDisk("archive", dir))

	pages, err := console.New(rt, console.Options{})
	if err != nil {
		log.Fatal(err)
	}

	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	mux.Handle("/console/", http.StripPrefix("/console", pages))
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, _ *http.Request) {
		state := rt.Health().State
		if state != notice.Ready && state != notice.Recovering && state != notice.Degraded {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprintln(w, state)
	})

	for _, path := range []string{"/metrics", "/console/", "/readyz"} {
		response := httptest.NewRecorder()
		mux.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
		fmt.Println(path, response.Code)
	}
	// Output:
	// /metrics 200
	// /console/ 200
	// /readyz 200
}

func Example_monitoringNotices() {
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

	stopObserving := rt.Observe(func(n notice.Notice) {
		if d, ok := n.(notice.DeadLettered); ok {
			fmt.Printf("%s: group %s gave up after attempt %d\n", d.Stream, d.Group, d.Attempts)
		}
	})
	defer stopObserving()

	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	if err != nil {
		log.Fatal(err)
	}
	_, err = orders.Append(ctx, evtlog.F(evtlog.KeyField, "ada"))
	if err != nil {
		log.Fatal(err)
	}
	fail := func(context.Context, evtlog.Delivery) error { return errors.New("mailbox is full") }
	_, err = orders.Group("mail").Consume(ctx, fail, runtime.ConsumerConfig{MaxDeliveries: 1})
	if err != nil {
		log.Fatal(err)
	}
	err = errors.Join(rt.Drain(ctx), rt.Stop(ctx))
	if err != nil {
		log.Fatal(err)
	}
	// Output: shop/orders: group mail gave up after attempt 1
}
