package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	goruntime "runtime"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/storage/sysmem"
)

func (a *app) serveCommand() *cobra.Command {
	var flags serveFlags
	var check bool
	cmd := &cobra.Command{
		Use:   "serve [STREAM...]",
		Short: "Keep streams in a directory, and serve them over HTTP with a console",
		Long: "With --data, the archive and the bucket of the streams are kept in a directory. Without\n" +
			"a Redis URL, the server uses an in-process Redis. The command prints what it runs on,\n" +
			"and what survives a crash. The directory remembers its Redis and its bucket.\n\n" +
			"A STREAM such as 'shop/*' serves all streams of a queue. Each begins with its first append\n" +
			"or PUT, and is opened again at each start.\n\n" +
			"--config names a file for tokens, TLS, archive nodes and more: see examples/serve.yaml.\n" +
			"Each of its keys is also a variable: http.listen is $EVTLOG_HTTP_LISTEN.\n\n" +
			"SIGINT or SIGTERM ends live responses, finishes requests and stops. SIGHUP reads the\n" +
			"certificate, the tokens and the login of redis.url again.",
		Example: "  evtlog serve --data events shop/orders\n" +
			"  curl -d '{\"total\":12.5}' http://127.0.0.1:4437/shop/orders\n" +
			"  evtlog replay shop/orders --server http://127.0.0.1:4437",
		RunE: func(cmd *cobra.Command, streams []string) error {
			load := func() (server.Config, error) { return a.loadServeConfig(cmd, flags, streams) }
			cfg, err := load()
			if err != nil {
				return usageError(err)
			}
			plan, err := cfg.Check()
			if err != nil {
				return usageError(err)
			}
			if check {
				_, err := fmt.Fprint(a.stdout, plan)
				return err
			}
			return a.serve(cmd.Context(), cfg, load)
		},
	}
	flags.addFlags(cmd)
	cmd.Flags().BoolVar(&check, "check", false, "check the configuration, print what it does, and start nothing")
	return cmd
}

// serveFlags holds the server settings that can be given on the command line.
type serveFlags struct {
	path, data, listen, health string
	keepLast                   int64
	keepFor                    time.Duration
	durability                 string
}

func (f *serveFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.data, "data", "", "data directory for the archive and the bucket; it is created")
	cmd.Flags().StringVar(&f.path, "config", "", "configuration file (YAML)")
	cmd.Flags().StringVar(&f.listen, "listen", "", "host:port for clients (default 127.0.0.1:4437)")
	cmd.Flags().StringVar(&f.health, "health", "", `host:port for probes and metrics, or "off" (default 127.0.0.1:4438)`)
	cmd.Flags().Int64Var(&f.keepLast, "keep-last", 0, "number of newest records of each STREAM that stay in Redis (default: all, but at most 1000 in the in-process Redis)")
	cmd.Flags().DurationVar(&f.keepFor, "keep-for", 0, "age up to which the records of each STREAM stay in Redis")
	cmd.Flags().StringVar(&f.durability, "durability", "", "`mode` of each STREAM: commit acknowledges an append once it is archived, and batch:N archives N records at a time "+
		"(default: commit with the in-process Redis, else archive once a second)")
}

// loadServeConfig reads the file and the environment, and applies the flags.
func (a *app) loadServeConfig(cmd *cobra.Command, f serveFlags, streams []string) (server.Config, error) {
	given := map[string]string{"EVTLOG_DATA": f.data, "EVTLOG_HTTP_LISTEN": f.listen, "EVTLOG_HEALTH_LISTEN": f.health}
	cfg, err := server.Load(f.path, func(name string) (string, bool) { return cmp.Or(given[name], os.Getenv(name)), true })
	if err != nil {
		return cfg, err
	}
	var durability server.Durability
	if f.durability != "" {
		if err := durability.UnmarshalText([]byte(f.durability)); err != nil {
			return cfg, fmt.Errorf("--durability: %w", err)
		}
	}
	for _, name := range streams {
		cfg.Streams = append(cfg.Streams, server.Stream{Name: evtlog.StreamName(name), KeepLast: f.keepLast, KeepFor: timearg.Duration(f.keepFor), Durability: durability})
	}
	if cmd.Flags().Changed("redis") {
		cfg.Redis.URL = a.redisURL
	}
	if len(streams) == 0 {
		return cfg, rejectUnused(cmd, "without a STREAM", "keep-last", "keep-for", "durability")
	}
	return cfg, nil
}

// reloadSecrets reloads the certificate, the tokens and the Redis credentials after SIGHUP. The
// tokens are reloaded first and independently, so that an invalid configuration file cannot keep a
// revoked token valid.
func reloadSecrets(s *server.Server, load func() (server.Config, error), log *slog.Logger) {
	if err := s.Reload(); err != nil {
		log.Error("certificate and tokens stay as they were", "err", err)
	} else {
		log.Info("certificate and tokens were read again")
	}
	cfg, err := load()
	if err == nil {
		err = s.SetLogin(cfg.Redis)
	}
	if err != nil {
		log.Error("the login of Redis stays as it was", "err", err)
	} else {
		log.Info("the login of Redis was read again")
	}
}

// ballastBytes returns the size of an unused allocation that makes garbage collections less frequent, because a
// server's heap is small. The ballast is never written, but it lets that much more garbage accumulate.
func ballastBytes() int64 { return min(64<<20, sysmem.Limit()/32) }

func (a *app) serve(ctx context.Context, cfg server.Config, load func() (server.Config, error)) error {
	ballast := make([]byte, ballastBytes())
	defer goruntime.KeepAlive(ballast)
	ignoreBrokenPipe()
	log := slog.New(slog.NewTextHandler(a.stderr, nil))
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	defer signal.Stop(hangup)
	s, err := server.Start(ctx, cfg, log)
	if err != nil {
		return err
	}
	fmt.Fprint(a.stdout, s.Describe())
	for {
		select {
		case <-hangup:
			reloadSecrets(s, load, log)
			continue
		case err = <-s.Failed():
		case <-ctx.Done():
		}
		stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Duration(cfg.StopTimeout))
		defer cancel()
		return joinStopErrors(err, s.Stop(stop))
	}
}
