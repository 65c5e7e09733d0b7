package recipes

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// appendCommittedOrder stands for the part of a program that stays the same in docs/operate/scaling.md.
func appendCommittedOrder(ctx context.Context, rt *runtime.Runtime) error {
	orders, err := rt.Open(ctx, runtime.StreamConfig{
		Name:      "shop/orders",
		Retention: evtlog.KeepFor(time.Hour),
	})
	if err != nil {
		return err
	}
	_, err = orders.Append(ctx)
	return err
}

func runOnDirectory(ctx context.Context, dir, redisURL string) error {
	rt, err := embedded.Start(ctx, dir, runtime.Config{Redis: runtime.Redis{URL: redisURL}})
	if err != nil {
		return err
	}
	defer rt.Stop(ctx)
	return appendCommittedOrder(ctx, rt)
}

func runOnCluster(ctx context.Context, redisURL string, addresses []string, bucket string) error {
	nodes, err := client.New(client.Config{Cluster: "shop", Addresses: addresses})
	if err != nil {
		return err
	}
	defer nodes.Close()

	store, err := history.New(nodes, history.Config{Bucket: bucket, S3: s3.Open})
	if err != nil {
		return err
	}
	rt, err := runtime.Start(ctx, runtime.Config{
		Redis:   runtime.Redis{URL: redisURL},
		Archive: store,
	})
	if err != nil {
		return err
	}
	defer rt.Stop(ctx)
	return appendCommittedOrder(ctx, rt)
}

// startArchiveNode starts a cluster of one node with the TLS files and the token of cfg.
func startArchiveNode(t *testing.T, cfg replica.Config) *replica.Node {
	t.Helper()
	cfg.Dir, cfg.Name, cfg.Cluster = t.TempDir(), "a1", "shop"
	cfg.Listen, cfg.Bootstrap = "127.0.0.1:0", true
	cfg.Logger = slog.New(slog.DiscardHandler)
	node, err := replica.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Stop(context.Background()) })
	return node
}

func TestProgramMovesToItsOwnRedis(t *testing.T) {
	t.Parallel()
	dir, redis := t.TempDir(), redistest.Start(t)
	for _, redisURL := range []string{"", redis.URL()} {
		if err := runOnDirectory(wait.Context(t), dir, redisURL); err != nil {
			t.Fatal(err)
		}
	}
	if got := redis.Do("XLEN", "emq:{shop}:stream:orders"); got != ":1" {
		t.Errorf("XLEN replied %q, want only the second record", got)
	}
}

func TestProgramArchivesToACluster(t *testing.T) {
	t.Parallel()
	ctx, node := wait.Context(t), startArchiveNode(t, replica.Config{})
	if err := runOnCluster(ctx, redistest.Start(t).URL(), []string{node.Address()}, t.TempDir()); err != nil {
		t.Fatal(err)
	}
	if must(node.Archive().Watermark(ctx, "shop/orders")).IsZero() {
		t.Error("the node contains no record")
	}
}
