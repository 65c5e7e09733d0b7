package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/testing/exampletest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestMain(m *testing.M) { exampletest.Main(m, main) }

func TestTheStreamIsRestoredWithoutTheErasedOrders(t *testing.T) {
	t.Parallel()
	out := exampletest.Run(t, "-rounds", "2")
	if !strings.Contains(out, "erased the 2 orders") || !strings.HasSuffix(out, "read 1998 orders\n") {
		t.Errorf("the example printed:\n%s", out)
	}
}

func TestLongSeaweedFSThreeNodesAndDuckDB(t *testing.T) {
	long.Test(t)
	bucket := startSeaweedFS(t)
	runStep(t, threeNodes(t, bucket), fillAndErase)
	empty := threeNodes(t, bucket)
	runStep(t, empty, func(ctx context.Context, rt *runtime.Runtime) error { return restore(ctx, rt, empty) })

	// DuckDB would download its extension for S3, so it gets a copy of the objects.
	dir := t.TempDir()
	from, to := must(objectstore.Open(bucket, s3.Open)), must(objectstore.Open(dir, s3.Open))
	for _, o := range must(from.List(t.Context(), "", "", 1000)) {
		must(0, to.Put(t.Context(), archive.Object{Name: o.Name}, must(from.Get(t.Context(), o, 0, o.Size))))
	}
	page := regexp.MustCompile("(?s)```sql\n(SELECT.*?);").FindSubmatch(must(os.ReadFile("../../docs/operate/history.md")))
	for query, want := range map[string]string{
		`SELECT count(*), count(DISTINCT id), count(DISTINCT data->>'number'), count(DISTINCT key), typeof(first(data))
		 FROM 's3://events/prod/shop/orders/*.parquet'`: "99900,99900,99900,999,JSON",
		"SELECT count(*), sum(orders) FROM (" + string(page[1]) + ")": "3,99900",
	} {
		out, err := exec.Command("duckdb", "-csv", "-noheader", "-c", strings.ReplaceAll(query, "s3://events/prod", dir)).CombinedOutput()
		if strings.TrimSpace(string(out)) != want {
			t.Errorf("%s: %s, %v; want %s", query, out, err, want)
		}
	}

	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	if err := must(history.New(nil, history.Config{Bucket: bucket, S3: s3.Open})).Check(t.Context()); err == nil || !strings.Contains(err.Error(), "check the credentials") {
		t.Errorf("with a wrong secret: %v", err)
	}
}

// startSeaweedFS returns the URL of a bucket, which the server creates with the first write.
func startSeaweedFS(t *testing.T) string {
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	dir, port := t.TempDir(), ""
	cmd := exec.CommandContext(t.Context(), "weed", "server", "-s3", "-dir="+dir, "-ip=127.0.0.1", "-master.peers=none",
		"-master.volumeSizeLimitMB=64", "-volume.max=32", "-s3.port.iceberg=0", "-master.telemetry=false")
	for _, flag := range []string{"master.port.grpc", "master.port", "volume.port.grpc", "volume.port", "filer.port.grpc", "filer.port", "s3.port.grpc", "s3.port"} {
		_, port, _ = net.SplitHostPort(redistest.FreeAddr(t))
		cmd.Args = append(cmd.Args, "-"+flag+"="+port)
	}
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = dir, t.Output(), devredis.DiesWithParent()
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v; install seaweedfs and duckdb-cli from conda-forge", err)
	}
	t.Cleanup(func() { cmd.Wait() })
	url := "s3://events/prod?region=us-east-1&endpoint=http://127.0.0.1:" + port
	store := must(objectstore.Open(url, s3.Open))
	wait.For(t, "SeaweedFS", func() bool { return objectstore.Probe(t.Context(), store) == nil })
	return url
}

// threeNodes returns an empty three-node archive that uploads to bucket.
func threeNodes(t *testing.T, bucket string) *history.Archive {
	peers := []string{redistest.FreeAddr(t), redistest.FreeAddr(t), redistest.FreeAddr(t)}
	var nodes []*replica.Node
	for i, address := range peers {
		nodes = append(nodes, must(replica.Start(t.Context(), replica.Config{
			Dir: t.TempDir(), Name: fmt.Sprint("n", i), Cluster: "test", Listen: address, Peers: peers[:i], Bootstrap: i == 0,
		})))
		t.Cleanup(func() { nodes[i].Stop(context.Background()) })
	}
	wait.For(t, "three members", func() bool { return len(nodes[0].Status().Servers) == 3 })
	cluster := must(client.New(client.Config{Cluster: "test", Addresses: peers}))
	t.Cleanup(func() { cluster.Close() })
	return must(history.New(cluster, history.Config{Bucket: bucket, S3: s3.Open, Local: time.Nanosecond}))
}

// runStep runs a step of the example on an empty Redis.
func runStep(t *testing.T, store *history.Archive, step func(context.Context, *runtime.Runtime) error) {
	rt := must(runtime.Start(t.Context(), runtime.Config{Redis: runtime.Redis{URL: redistest.Start(t).URL()}, Archive: store}))
	if err := errors.Join(step(t.Context(), rt), rt.Stop(wait.Context(t))); err != nil {
		t.Fatal(err)
	}
}
