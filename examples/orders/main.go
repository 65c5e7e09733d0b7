// Command orders is an order service built on evtlog. It demonstrates idempotent requests,
// optimistic concurrency control, and a SQLite table that a consumer group keeps up to date.
//
//	go run ./examples/orders
//
// Start reading at orders.go, which appends the events. projection.go copies the events into
// SQLite, and web.go defines the HTTP routes. docs/tutorials/order-service.md lists requests to try.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

func main() {
	cache, _ := os.UserCacheDir() // fine for a demo; use a permanent directory in production
	dir := flag.String("data", filepath.Join(cache, "evtlog", "orders"), "`directory` that stores the events and the SQLite database")
	addr := flag.String("addr", "127.0.0.1:8080", "HTTP listen `address`")
	flag.Parse()
	if err := run(context.Background(), *dir, *addr); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, dir, addr string) (err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	table, err := openProjection(filepath.Join(dir, "orders.sqlite"))
	if err != nil {
		return err
	}
	defer table.db.Close()
	rt, err := embedded.Start(ctx, filepath.Join(dir, "events"), runtime.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rt.Stop(ctx)) }()
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
	if err != nil {
		return err
	}
	if err := table.follow(ctx, orders); err != nil {
		return err
	}
	return serve(ctx, addr, routes(service{orders}, table))
}

// serve serves HTTP until Ctrl-C or SIGTERM.
func serve(ctx context.Context, addr string, handler http.Handler) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	fmt.Printf("serving http://%s\n", listener.Addr())
	server := &http.Server{Handler: http.MaxBytesHandler(handler, 4<<10), ReadHeaderTimeout: 5 * time.Second}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	if err := server.Serve(listener); ctx.Err() == nil {
		return err
	}
	return nil
}
