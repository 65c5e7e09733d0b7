// Command gameserver is a small game that embeds the evtlog runtime: guesses go
// through one stream as work, what they score is announced live and appended to
// a feed, and any round can be replayed from the feed, archived or not.
//
//	go run ./examples/gameserver
//
// Then open http://127.0.0.1:8080/. Without -redis it starts a redis-server of its own,
// or an embedded stand-in if none is installed.
package main

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/internal/demo/game"
	"github.com/evtlog/evtlog/internal/devredis"
	"github.com/evtlog/evtlog/runtime"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	err := run(ctx, log, os.Args[1:])
	stop()
	if err != nil {
		log.Error("gameserver ended", "err", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, log *slog.Logger, args []string) (err error) {
	flags := flag.NewFlagSet("gameserver", flag.ContinueOnError)
	redisURL := flags.String("redis", "", "URL of the Redis server (none: one is started)")
	addr := flags.String("addr", "127.0.0.1:8080", "address to serve HTTP on")
	path := flags.String("archive", "", "file of the archive (none: nothing is trimmed)")
	node := flags.Int("node", 1, "node number of this process, 0..1023")
	alone := flags.Bool("alone", false, "play without the three bots")
	if err := flags.Parse(args); err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "gameserver-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	redis, err := devredis.Start(ctx, *redisURL, dir)
	if err != nil {
		return err
	}
	defer redis.Stop()

	var opts game.Options
	if *path != "" {
		store, err := volume.Open(*path)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, store.Close()) }()
		opts.Archive = store
	}
	g := game.New(opts)
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: redis.URL}, Node: *node, Logger: log})
	if err != nil {
		return err
	}
	defer func() {
		stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		err = errors.Join(err, rt.Stop(stopCtx))
	}()
	if err := g.Start(ctx, rt); err != nil {
		return err
	}
	pages, err := console.New(rt, console.Options{})
	if err != nil {
		return err
	}
	return serve(ctx, log, *addr, !*alone, g, g.Handler(pages))
}

// serve runs the HTTP server and the bots until ctx ends.
func serve(ctx context.Context, log *slog.Logger, addr string, rivals bool, g *game.Game, pages http.Handler) error {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	log.Info("serving", "url", "http://"+listener.Addr().String()+"/")
	// Live streams end with ctx, so that the shutdown has nothing to wait for.
	server := &http.Server{
		Handler: pages, ReadHeaderTimeout: 5 * time.Second,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	if rivals {
		wg.Go(func() {
			if err := g.PlayRivals(ctx); err != nil {
				log.Error("bots gave up", "err", err)
			}
		})
	}
	wg.Go(func() {
		<-ctx.Done()
		shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = server.Shutdown(shutdownCtx)
	})
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
