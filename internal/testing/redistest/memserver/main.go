// Command memserver runs the in-process Redis as a process that a test can kill and pause. It accepts the
// arguments of redis-server, but uses only --port and --logfile, because it has no files, users or replicas.
package main

import (
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/evtlog/evtlog/internal/redis/memredis"
)

func main() {
	if err := serve(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// serve runs the server until SIGTERM.
func serve(args []string) error {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	if name := argument(args, "--logfile"); name != "" {
		log, err := os.Create(name)
		if err != nil {
			return err
		}
		os.Stderr = log
	}
	server, err := memredis.Listen("127.0.0.1:"+argument(args, "--port"), slog.New(slog.NewTextHandler(os.Stderr, nil)))
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stderr, "Ready to accept connections")
	<-stop
	server.Close()
	return nil
}

// argument returns the word after name, or "".
func argument(args []string, name string) string {
	i := slices.Index(args, name)
	if i < 0 || i+1 == len(args) {
		return ""
	}
	return args[i+1]
}
