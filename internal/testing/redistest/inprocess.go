package redistest

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"

	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/redis/memredis"
)

// OnInProcessRedis reports whether EVTLOG_REDIS_SERVER chooses the in-process Redis.
func OnInProcessRedis() bool { return devredis.Binary() == devredis.InProcess }

// Command returns the command that runs the chosen server with the arguments of redis-server. For
// the in-process Redis it runs this program again, as a process that can be killed and paused. That
// process uses --port and --logfile, and ignores the other arguments: it has no files, no users and
// no replicas.
func Command(args ...string) *exec.Cmd {
	if !OnInProcessRedis() {
		return exec.Command(devredis.Binary(), args...)
	}
	path, err := os.Executable()
	return &exec.Cmd{Path: path, Args: append([]string{devredis.InProcess}, args...), Err: err}
}

// init turns the process into the in-process Redis if Command has started it. So a test needs no TestMain.
//
//nolint:gochecknoinits,forbidigo // this is the main function of that process
func init() {
	if os.Args[0] != devredis.InProcess {
		return
	}
	if err := serveInProcess(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// serveInProcess serves until SIGTERM.
func serveInProcess(args []string) error {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM) //nolint:forbidigo // the process is ours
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
