// Command orders is an order service on evtlog. Each request is safe to repeat, two changes of one
// order cannot overwrite each other, and a table in SQLite follows the log.
//
//	go run ./examples/orders
//
// Read orders.go first: it appends the events. projection.go copies them into SQLite, and web.go
// has the routes. docs/order-service.md has requests to try.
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
	"syscall"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

func main() {
	url := flag.String("redis", os.Getenv("EVTLOG_REDIS_URL"), "URL of Redis; without one, a throwaway Redis is started")
	addr := flag.String("addr", "127.0.0.1:8080", "address to serve HTTP on")
	file := flag.String("archive", "orders.db", "file of the archive")
	database := flag.String("sqlite", "orders.sqlite", "file of the projection")
	flag.Parse()
	if err := run(*url, *addr, *file, *database); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(url, addr, file, database string) (err error) {
	ctx := context.Background()
	if url == "" {
		var stop func()
		if url, stop, err = evtlogtest.StartRedis(ctx); err != nil {
			return err
		}
		defer stop()
	}
	store, err := volume.Open(file)
	if err != nil {
		return err
	}
	defer store.Close()
	table, err := openProjection(database)
	if err != nil {
		return err
	}
	defer table.db.Close()
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: url}})
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		err = errors.Join(err, rt.Stop(ctx))
	}()
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders", Archive: store, Durability: runtime.Commit, Retention: evtlog.KeepFor(time.Hour)})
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
