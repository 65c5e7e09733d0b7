package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/devredis"
	"github.com/evtlog/evtlog/internal/objectstore"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestWithNothingInstalled(t *testing.T) {
	t.Setenv("PATH", "")
	t.Setenv("EVTLOG_REDIS_SERVER", "")
	s := scenario{events: 2000, bucket: t.TempDir(), newArchive: fileIn(t.TempDir()), progress: t.Output()}
	if err := s.run(t.Context()); err != nil || s.report != (report{Appended: 2000, Erased: 2, Restored: 1998}) {
		t.Fatalf("%+v, %v", s.report, err)
	}
}

func TestLongSeaweedFSThreeNodesAndDuckDB(t *testing.T) {
	long.Test(t)
	bucket := startSeaweedFS(t)
	s := scenario{events: 100_000, bucket: bucket, newArchive: threeNodes(t), progress: t.Output()}
	if err := s.run(t.Context()); err != nil || s.report != (report{Appended: 100_000, Erased: 100, Restored: 99_900}) {
		t.Fatalf("%+v, %v", s.report, err)
	}

	// DuckDB would download its extension for S3, so it gets a copy of the objects.
	dir := t.TempDir()
	from, to := must(objectstore.Open(bucket)), must(objectstore.Open(dir))
	for _, o := range must(from.List(t.Context(), "", "", 1000)) {
		must(0, to.Put(t.Context(), objectstore.Object{Name: o.Name}, must(from.Get(t.Context(), o, 0, o.Size))))
	}
	page := regexp.MustCompile("(?s)```sql\n(SELECT.*?);").FindSubmatch(must(os.ReadFile("../../docs/history.md")))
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
	if err := must(history.New(nil, history.Config{Bucket: bucket})).Check(t.Context()); err == nil || !strings.Contains(err.Error(), "check the credentials") {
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
	store := must(objectstore.Open(url))
	wait.For(t, "SeaweedFS", func() bool { return objectstore.Probe(t.Context(), store) == nil })
	return url
}

func threeNodes(t *testing.T) func() (archive.Archive, func(), error) {
	return func() (archive.Archive, func(), error) {
		peers := []string{redistest.FreeAddr(t), redistest.FreeAddr(t), redistest.FreeAddr(t)}
		var nodes []*replica.Node
		for i, address := range peers {
			nodes = append(nodes, must(replica.Start(t.Context(), replica.Config{
				Dir: t.TempDir(), Name: fmt.Sprint("n", i), Cluster: "test", Listen: address, Peers: peers[:i], Bootstrap: i == 0,
			})))
		}
		wait.For(t, "three members", func() bool { return len(nodes[0].Status().Servers) == 3 })
		c, err := client.New(client.Config{Addresses: peers})
		return c, func() {
			c.Close()
			for _, n := range nodes {
				n.Stop(context.Background())
			}
		}, err
	}
}
