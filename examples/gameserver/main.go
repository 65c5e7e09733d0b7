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
	"path/filepath"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

func main() {
	cache, _ := os.UserCacheDir() // good enough for a trial; give real matches a directory of their own
	dir := flag.String("data", filepath.Join(cache, "evtlog", "gameserver"), "directory of the matches")
	addr := flag.String("addr", "127.0.0.1:8080", "address to serve HTTP on")
	flag.Parse()
	if err := run(context.Background(), *dir, *addr); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, dir, addr string) (err error) {
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rt.Stop(ctx)) }()
	game, err := openMatches(ctx, rt)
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
