// Command gameserver is a match server that embeds evtlog. Players guess a secret row of emojis.
//
//	go run ./examples/gameserver
//
// Open http://127.0.0.1:8080/ in two windows, kill the server, start it again, and play on.
//
// Read matches.go first: it keeps each match under a key, and rebuilds it from there. rules.go is
// the game, and web.go has the routes. docs/match-server.md explains the design.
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

	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

func main() {
	url := flag.String("redis", os.Getenv("EVTLOG_REDIS_URL"), "URL of Redis; without one, a throwaway Redis is started")
	addr := flag.String("addr", "127.0.0.1:8080", "address to serve HTTP on")
	file := flag.String("archive", "matches.db", "file of the archive")
	flag.Parse()
	if err := run(*url, *addr, *file); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(url, addr, file string) (err error) {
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
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: url}})
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		err = errors.Join(err, rt.Stop(ctx))
	}()
	game, err := openMatches(ctx, rt, store)
	if err != nil {
		return err
	}
	handler, err := routes(rt, game)
	if err != nil {
		return err
	}
	return serve(ctx, addr, handler)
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
