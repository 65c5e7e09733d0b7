package metrics_test

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/metrics"
)

// Every metric that the alert rules and the dashboard name is in a scrape of a runtime or of
// an archive node.
func TestAlertsAndDashboardUseExistingMetrics(t *testing.T) {
	t.Parallel()
	exported := map[string]bool{}
	for series := range scrape(t, busyRuntime(t)) {
		name, _, _ := strings.Cut(series, "{")
		exported[name] = true
	}
	node, err := replica.Start(t.Context(), replica.Config{Dir: t.TempDir(), Name: "a", Cluster: "c", Listen: "127.0.0.1:0", Bootstrap: true})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Stop(context.Background())
	wait.For(t, "a leader", func() bool { return node.Status().State == replicaapi.Leader })
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.NewArchive(func() archive.NodeStatus {
		status := node.Status()
		status.CertificateExpires = time.Now().Unix() // this node has no certificate
		return status
	}))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		exported[f.GetName()] = true
	}
	registry = prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.NewDisk("archive", t.TempDir()), metrics.NewDisk("bucket", t.TempDir()))
	waitForSeries(t, registry, "evtlog_disk_free_bytes{archive}", "evtlog_disk_size_bytes{bucket}")
	exported["evtlog_disk_free_bytes"], exported["evtlog_disk_size_bytes"] = true, true
	for _, file := range []string{"alerts.yaml", "dashboard.json"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		names := regexp.MustCompile(`evtlog_\w+`).FindAllString(string(text), -1)
		if len(names) < 10 {
			t.Errorf("%s names %d metrics", file, len(names))
		}
		for _, n := range names {
			if strings.HasPrefix(n, "evtlog_http_") || strings.HasPrefix(n, "evtlog_bucket_") {
				continue // internal/http/server looks for them in its scrape
			}
			if !exported[strings.TrimSuffix(strings.TrimSuffix(n, "_sum"), "_count")] {
				t.Errorf("%s names %s, which is in no scrape", file, n)
			}
		}
	}
}
