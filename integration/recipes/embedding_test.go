package recipes_test

import (
	"context"
	"errors"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// serve runs evtlog until SIGINT or SIGTERM. setup opens the streams and starts the consumers.
func serve(dir string, setup func(context.Context, *runtime.Runtime) error) (err error) {
	ctx, release := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer release()

	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return err
	}
	defer func() {
		stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		err = errors.Join(err, rt.Stop(stop))
	}()

	if err := setup(ctx, rt); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// serveHTTP serves requests until ctx ends, and then waits for the requests in progress.
func serveHTTP(ctx context.Context, server *http.Server) error {
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return server.Shutdown(stop)
}

func TestServeStopsTheRuntimeOnSIGTERM(t *testing.T) {
	var stopped <-chan struct{}
	err := serve(t.TempDir(), func(ctx context.Context, rt *runtime.Runtime) error {
		stopped = rt.Done()
		self, err := os.FindProcess(os.Getpid())
		if err != nil {
			return err
		}
		if err := self.Signal(syscall.SIGTERM); err != nil {
			return err
		}
		return serveHTTP(ctx, &http.Server{Addr: "127.0.0.1:0"})
	})
	if err != nil {
		t.Fatal(err)
	}
	wait.Receive(t, "the runtime to stop", stopped)
}

func TestRuntimeOnOwnRedisAndArchiveNodes(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	node, err := replica.Start(ctx, replica.Config{
		Dir: t.TempDir(), Name: "a1", Cluster: "shop", Listen: "127.0.0.1:0", Bootstrap: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Stop(ctx)
	if err := appendToCluster(ctx, redistest.Start(t).URL(), []string{node.Address()}, t.TempDir()); err != nil {
		t.Fatal(err)
	}
}

// appendToCluster appends with Commit durability, so it succeeds only if the nodes store the records.
func appendToCluster(ctx context.Context, redisURL string, addresses []string, bucket string) error {
	tlsConfig, err := client.TLS{
		CA:   os.Getenv("SHOP_TLS_CA"),   // PEM file of the authority that signed the nodes
		Cert: os.Getenv("SHOP_TLS_CERT"), // PEM files of this program's certificate and key
		Key:  os.Getenv("SHOP_TLS_KEY"),
	}.Client()
	if err != nil {
		return err
	}
	nodes, err := client.New(client.Config{
		Addresses: addresses, // []string{"127.0.0.1:7461", "127.0.0.1:7462", "127.0.0.1:7463"}
		Cluster:   "shop",
		TLS:       tlsConfig,
		Token:     os.Getenv("EVTLOG_ARCHIVE_TOKEN"),
	})
	if err != nil {
		return err
	}
	defer nodes.Close() // must run after rt.Stop

	store, err := history.New(nodes, history.Config{Bucket: bucket, S3: s3.Open}) // "s3://events/prod"
	if err != nil {
		return err
	}
	rt, err := runtime.Start(ctx, runtime.Config{
		Redis:   runtime.Redis{URL: redisURL}, // "redis://127.0.0.1:6379"
		Archive: store,
	})
	if err != nil {
		return err
	}
	defer rt.Stop(ctx)

	orders, err := rt.Open(ctx, runtime.StreamConfig{
		Name:      "shop/orders",
		Retention: evtlog.KeepFor(time.Hour),
	})
	if err != nil {
		return err
	}
	return appendOrders(ctx, orders)
}

// startSchedule appends a record to stream once per interval, for example every time.Hour.
func startSchedule(rt *runtime.Runtime, stream *runtime.Stream, every time.Duration) error {
	return rt.Go("schedule", func(ctx context.Context) error {
		for {
			due := time.Now().UTC().Truncate(every).Add(every)
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(time.Until(due)):
			}
			at := due.Format(time.RFC3339Nano)
			tick := []evtlog.Field{evtlog.F("type", "tick"), evtlog.F("at", at)}
			once := evtlog.Precondition{IdempotencyKey: at}
			if _, _, err := stream.AppendAtomic(ctx, once, tick); err != nil {
				return err
			}
		}
	})
}

func TestTwoSchedulesAppendEachTickOnce(t *testing.T) {
	t.Parallel()
	first, second := evtlogtest.Start(t, runtime.Config{}), evtlogtest.Start(t, runtime.Config{})
	ticks := evtlogtest.Open(t, first, runtime.StreamConfig{Name: "shop/ticks"})
	const every = 20 * time.Millisecond
	if err := errors.Join(startSchedule(first, ticks, every), startSchedule(second, ticks, every)); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "five ticks", func() bool { return len(evtlogtest.Records(t, ticks)) >= 5 })
	seen := map[string]bool{}
	for _, record := range evtlogtest.Records(t, ticks) {
		at, _ := record.Get("at")
		if seen[at] {
			t.Errorf("the tick at %s was appended twice", at)
		}
		seen[at] = true
	}
}
