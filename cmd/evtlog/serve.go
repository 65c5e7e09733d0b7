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
		Short: "Serve streams over HTTP, with a web console",
		Long: `Serve the named streams over HTTP, together with a web console. A pattern such as
'shop/*' serves every stream in the queue (namespace) shop, and creates each stream on
its first append or PUT request.

With --data, the server stores its archive and bucket in a data directory, and runs an
in-process Redis unless you pass a Redis URL. The directory remembers which Redis and
bucket it uses. At startup, the server prints its configuration and its durability
guarantee.

Use --config to set up tokens, TLS, archive nodes and more (see examples/serve.yaml).
Environment variables override the file: for example, EVTLOG_HTTP_LISTEN sets
http.listen.

On SIGINT or SIGTERM, the server closes live reads, finishes other requests and exits.
On SIGHUP, it reloads the TLS certificate, the tokens and the credentials in redis.url.`,
		Example: `  evtlog serve --data events shop/orders
  evtlog serve --data events 'shop/*' --listen 127.0.0.1:8080 --check`,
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
			a.configuredFlags = connectionFlagsOf(cfg)
			return a.serve(cmd.Context(), cfg, load)
		},
	}
	flags.addFlags(cmd)
	cmd.Flags().BoolVar(&check, "check", false, "validate and print the configuration without starting the server")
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
	cmd.Flags().StringVar(&f.data, "data", "", "data `directory`, created if it does not exist")
	cmd.Flags().StringVar(&f.path, "config", "", "YAML configuration `file`")
	cmd.Flags().StringVar(&f.listen, "listen", "", "`address` of the HTTP API and the console (default 127.0.0.1:4437)")
	cmd.Flags().StringVar(&f.health, "health", "", "`address` for health checks and metrics, or \"off\" (default 127.0.0.1:4438)")
	cmd.Flags().Int64Var(&f.keepLast, "keep-last", 0, "number of records per STREAM to keep in Redis (default: all, or at most 1000 in the in-process Redis)")
	cmd.Flags().DurationVar(&f.keepFor, "keep-for", 0, "how long to keep the records of each STREAM in Redis, such as 2h or 7d")
	cmd.Flags().StringVar(&f.durability, "durability", "", "durability `mode` of each STREAM: commit (the default with an archive) acknowledges an append once it is archived, "+
		"and batch:N acknowledges first and archives after N records or one second")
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
		log.Error("reloading the certificate and tokens failed, keeping the previous ones", "err", err)
	} else {
		log.Info("reloaded the certificate and tokens")
	}
	cfg, err := load()
	if err == nil {
		err = s.SetLogin(cfg.Redis)
	}
	if err != nil {
		log.Error("reloading the Redis credentials failed, keeping the previous ones", "err", err)
	} else {
		log.Info("reloaded the Redis credentials")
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
