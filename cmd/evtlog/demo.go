package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	goruntime "runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/internal/demo"
	"github.com/evtlog/evtlog/internal/http/httpio"
)

func (a *app) demoCommand() *cobra.Command {
	var (
		duration time.Duration
		headless bool
		shown    bool
		listen   string
	)
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run an interactive demo of failure and recovery",
		Long: `Run a complete pipeline in which bots append game scores, a consumer group processes
them, and three archive nodes store them. On the demo's web page you can kill a
consumer, the archive's leader or the connections to Redis, and watch the system
recover.

Press Ctrl-C to stop the bots. The demo then reads every record back, and reports any
losses or duplicates. A second Ctrl-C exits immediately.

The demo uses the Redis in --redis or EVTLOG_REDIS_URL. If neither is set, the demo
starts a private redis-server, or the in-process Redis if redis-server is not installed.`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if duration < 0 {
				return usageError(fmt.Errorf("--duration %s must not be negative; use 0 to run until Ctrl-C", duration))
			}
			if !httpio.IsLoopback(listen) {
				return usageError(fmt.Errorf(`--listen %q must be a loopback address, because the demo has no authentication; listen on 127.0.0.1, and use "ssh -L" for remote access`, listen))
			}
			if headless {
				listen = ""
			}
			return a.demo(cmd, demo.Config{Duration: duration, UntilShown: shown, Listen: listen}, headless)
		},
	}
	cmd.Flags().DurationVar(&duration, "duration", 0, "how long to run the demo (0 means until Ctrl-C)")
	cmd.Flags().BoolVar(&headless, "headless", false, "run without the web page, kill a consumer every few seconds, and print only the final report")
	cmd.Flags().StringVar(&listen, "listen", "127.0.0.1:0", "loopback `address` of the web page, where port 0 selects a free port")
	cmd.Flags().BoolVar(&shown, "until-shown", false, "stop after the archive has been read and a killed consumer has recovered")
	_ = cmd.Flags().MarkHidden("until-shown") // for tests
	a.addOutputFlag(cmd, "table")
	cmd.AddCommand(a.demoChild("mail", demo.Mail), a.demoWriterCommand(), a.demoNodeCommand())
	return cmd
}

func (a *app) demo(cmd *cobra.Command, cfg demo.Config, headless bool) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot locate the evtlog executable to start the demo's processes: %w", err)
	}
	cfg.RedisURL = os.Getenv("EVTLOG_REDIS_URL")
	if cmd.Flags().Changed("redis") {
		cfg.RedisURL = a.redisURL
	}
	ignoreBrokenPipe()
	ctx, cancel := context.WithCancel(cmd.Context())
	defer cancel()
	cfg.Progress = errorWriter{a.stderr, cancel}
	if headless {
		cfg.Progress = io.Discard
	}
	cfg.Opened = openBrowser
	cfg.Child = func(redisURL string, args ...string) *exec.Cmd {
		child := exec.Command(self, append([]string{"demo"}, args...)...)
		child.Env = append(os.Environ(), "EVTLOG_REDIS_URL="+redisURL)
		return child
	}
	report, err := demo.Run(ctx, cfg)
	if err != nil {
		return err
	}
	return joinStopErrors(a.printObject(report, reportRows(report)), report.Err())
}

// openBrowser opens url in a browser if the command runs in a terminal on a desktop. It ignores
// errors, because the demo also prints the URL.
func openBrowser(url string) {
	if !isTerminal(os.Stderr) {
		return
	}
	opener := "open"
	switch goruntime.GOOS {
	case "windows":
		opener = "explorer"
	case "linux":
		if os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "" {
			return
		}
		opener = "xdg-open"
	}
	cmd := exec.Command(opener, url)
	if cmd.Start() == nil {
		go func() { _ = cmd.Wait() }()
	}
}

func reportRows(r demo.Report) [][2]string {
	return [][2]string{
		{"appended", fmt.Sprint(r.Appended)},
		{"readable", fmt.Sprintf("%d = %d from the archive + %d from Redis", r.Readable, r.FromArchive, r.FromRedis)},
		{"lost", fmt.Sprint(r.Lost)},
		{"duplicates", fmt.Sprint(r.Duplicates)},
		{"consumer", fmt.Sprintf("killed %s, drained %s, %s redelivered",
			quantity(r.ConsumerRestarts, "time"), quantity(r.DrainedAfterRestart, "pending record"), quantity(r.Redelivered, "record"))},
		{"watermark", idAndTime(r.Watermark)},
		{"hash chain valid", fmt.Sprint(r.ChainOK)},
		{"redis", r.Redis},
	}
}

// The demo starts the hidden commands below as child processes.

// untilInputEnds returns a context that ends when the demo closes this process's standard input.
func (a *app) untilInputEnds(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		_, _ = io.Copy(io.Discard, a.stdin)
	}()
	return ctx
}

func (a *app) demoChild(name string, run func(ctx context.Context, url, queue string, out io.Writer) error) *cobra.Command {
	var queue string
	cmd := &cobra.Command{
		Use: name, Hidden: true, Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return run(a.untilInputEnds(cmd.Context()), os.Getenv("EVTLOG_REDIS_URL"), queue, a.stdout)
		},
	}
	cmd.Flags().StringVar(&queue, "queue", "", "queue of the demo's streams")
	return cmd
}

func (a *app) demoWriterCommand() *cobra.Command {
	var nodes []string
	cmd := a.demoChild("writer", func(ctx context.Context, url, queue string, out io.Writer) error {
		return demo.Writer(ctx, url, queue, nodes, out)
	})
	cmd.Flags().StringSliceVar(&nodes, "nodes", nil, "addresses of the archive nodes")
	return cmd
}

func (a *app) demoNodeCommand() *cobra.Command {
	var (
		cfg   replica.Config
		peers string
	)
	cmd := &cobra.Command{
		Use: "node", Hidden: true, Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg.Peers = strings.FieldsFunc(peers, func(r rune) bool { return r == ',' })
			cfg.Bootstrap = len(cfg.Peers) == 0
			return demo.Node(a.untilInputEnds(cmd.Context()), cfg, a.stdout)
		},
	}
	cmd.Flags().StringVar(&cfg.Dir, "dir", "", "directory of the node")
	cmd.Flags().StringVar(&cfg.Name, "name", "", "name of the node")
	cmd.Flags().StringVar(&peers, "peers", "", "addresses of the running nodes")
	cmd.Flags().StringVar(&cfg.Listen, "listen", "127.0.0.1:0", "address to listen on")
	return cmd
}
