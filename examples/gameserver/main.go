// Command gameserver runs Codemojex, a multiplayer game built on evtlog, in which players race to
// guess a row of six emojis.
//
//	go run ./examples/gameserver
//
// Open http://127.0.0.1:8080/ in two windows. If you kill and restart the server, the round
// continues.
//
// Start reading at game.go, which sets up the entities, consumer groups and announcements.
// rules.go, player.go and code.go contain the game logic, read.go and leaderboard.go the queries,
// web.go the HTTP routes, and bots.go the computer players. docs/tutorials/game-server.md explains
// the design.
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
	"strings"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

type options struct {
	addr, dir, redis, nodes, bots string
	length                        time.Duration
}

func main() {
	cache, _ := os.UserCacheDir() // fine for a demo; use a permanent directory in production
	var o options
	flag.StringVar(&o.addr, "addr", "127.0.0.1:8080", "HTTP listen `address`")
	flag.StringVar(&o.dir, "data", filepath.Join(cache, "evtlog", "codemojex"), "data `directory`, used unless -redis and -nodes are set")
	flag.StringVar(&o.redis, "redis", "", "`URL` of a Redis server shared by several game servers (requires -nodes)")
	flag.StringVar(&o.nodes, "nodes", "", "comma-separated `addresses` of the nodes of the archive cluster \"game\" (requires -redis)")
	flag.StringVar(&o.bots, "bots", "mira,jonas", "comma-separated `names` of the computer players")
	flag.DurationVar(&o.length, "round", 2*time.Minute, "duration of new rounds")
	flag.Parse()
	if err := run(context.Background(), o); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	if o.length <= 0 {
		return fmt.Errorf("invalid -round %s: must be a positive duration, such as 2m", o.length)
	}
	if (o.redis == "") != (o.nodes == "") {
		return errors.New("-redis and -nodes must be used together")
	}
	if o.nodes == "" {
		rt, err := embedded.Start(ctx, o.dir, runtime.Config{})
		if err != nil {
			return err
		}
		return play(ctx, rt, o)
	}
	nodes, err := client.New(client.Config{Cluster: "game", Addresses: splitList(o.nodes)})
	if err != nil {
		return err
	}
	defer nodes.Close()
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: o.redis}, Archive: nodes})
	if err != nil {
		return err
	}
	return play(ctx, rt, o)
}

// play serves the game until the process is interrupted, and then stops the runtime.
func play(ctx context.Context, rt *runtime.Runtime, o options) (err error) {
	defer func() { err = errors.Join(err, rt.Stop(ctx)) }()
	g, err := startGame(ctx, rt, o.length)
	if err != nil {
		return err
	}
	if err := startBots(g, splitList(o.bots)); err != nil {
		return err
	}
	return serve(ctx, o.addr, site{game: g}.routes())
}

func splitList(text string) []string { return strings.Fields(strings.ReplaceAll(text, ",", " ")) }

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
