package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog/internal/demo/child"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// TestLongOutagesTriggerAlerts runs a real Prometheus with metrics/alerts.yaml, with the durations
// shortened to seconds. One group stays paused with an unprocessed record.
//
// A stall of the test machine may legitimately trigger an alert. The test therefore waits for each
// expected alert, and between outages for a period in which no alert is pending. A rule that fires
// on a healthy system would prevent such a period.
func TestLongOutagesTriggerAlerts(t *testing.T) {
	long.Test(t)
	t.Parallel()
	d := deployWithMetrics(t)
	p := startPrometheus(t, d)
	d.pauseGroup("paused")
	d.post()
	p.waitFor("the first upload", "evtlog_bucket_bytes > 0")
	p.waitFor("the free space of the nodes", "count(evtlog_disk_free_bytes) == 3")
	p.waitForQuiet()

	series := p.serverSeries()
	wantPage := func(alerts ...string) {
		t.Helper()
		for _, alert := range alerts {
			p.waitFor(alert, fmt.Sprintf(`ALERTS{alertname=%q,alertstate="firing",severity="page"}`, alert))
		}
	}
	wantSeries := func() {
		t.Helper()
		now := p.serverSeries()
		for _, s := range series {
			if !slices.Contains(now, s) {
				t.Errorf("%s has vanished", s)
			}
		}
	}

	d.redis.Stop()
	wantPage("EvtlogRedisDown")
	wantSeries()
	d.redis.Restart()
	d.post() // the first append after a restart of Redis may need the archive
	p.waitForQuiet()

	d.killNodes()
	d.post()
	wantPage("EvtlogArchiveDown", "EvtlogArchiveWithoutLeader", "EvtlogNotArchived")
	wantSeries()
	d.startNodes()
	p.waitForQuiet()

	d.bucket.Fail(s3test.Unavailable)
	d.refuses.Store(true)
	d.post()
	wantPage("EvtlogBucketDown")
	p.waitFor("EvtlogGroupStuck", `ALERTS{alertname="EvtlogGroupStuck",alertstate="firing",severity="page",group="mail"}`)
	wantSeries()
	d.bucket.Fail(nil)
	d.refuses.Store(false)
	p.waitForQuiet()

	d.server.Kill()
	wantPage("EvtlogServerDown")
}

// deployment is a server with Redis, three archive nodes, a bucket and a worker. The server and the nodes are processes.
type deployment struct {
	t      *testing.T
	dir    string
	redis  *redistest.Server
	bucket *s3test.Server
	// refuses makes the worker fail.
	refuses atomic.Bool

	public, health string
	addresses      []string // of the nodes
	server         *child.Process
	nodes          []*child.Process
}

func deployWithMetrics(t *testing.T) *deployment {
	d := &deployment{
		t: t, dir: t.TempDir(), redis: redistest.Start(t, "--appendonly", "yes"), bucket: s3test.Start(),
		public: redistest.FreeAddr(t), health: redistest.FreeAddr(t),
		addresses: []string{redistest.FreeAddr(t), redistest.FreeAddr(t), redistest.FreeAddr(t)},
	}
	t.Cleanup(d.bucket.Close)
	worker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if d.refuses.Load() {
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	t.Cleanup(worker.Close)
	d.startNodes()
	config := d.write("serve.yaml", fmt.Sprintf(`
redis: {url: %q}
streams: [{name: shop/orders, durability: batch:10000}]
consumers:
  - {stream: shop/orders, group: mail, push: %[2]q, max_deliveries: -1}
  - {stream: shop/orders, group: paused, push: %[2]q, max_deliveries: -1}
archive: {cluster: main, nodes: [%s], bucket: %q, upload_every: 1s}
http: {listen: %q}
health: {listen: %q}
`, d.redis.URL(), worker.URL, strings.Join(d.addresses, ", "), d.bucket.URL, d.public, d.health))
	d.server = d.start(child.Self("serve", "--config", config))
	return d
}

func (d *deployment) write(name, text string) (path string) {
	path = filepath.Join(d.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		d.t.Fatal(err)
	}
	return path
}

func (d *deployment) start(cmd *exec.Cmd) *child.Process {
	d.t.Helper()
	cmd.Stderr = d.t.Output()
	p, err := child.Start(cmd, nil)
	if err != nil {
		d.t.Fatalf("%v; scripts/test.sh --long installs the programs", err)
	}
	d.t.Cleanup(p.Kill)
	return p
}

func (d *deployment) startNodes() {
	for i, address := range d.addresses {
		name := fmt.Sprint("node", i)
		d.nodes = append(d.nodes, d.start(child.Self("archive", "serve", "--name", name, "--cluster", "main", "--bootstrap",
			"--dir", filepath.Join(d.dir, name), "--listen", address, "--peers", strings.Join(d.addresses, ","))))
	}
}

func (d *deployment) killNodes() {
	for _, node := range d.nodes {
		node.Kill()
	}
	d.nodes = nil
}

func (d *deployment) post() {
	d.t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}} // the end of any test server closes the default client's connections
	res, err := client.Post("http://"+d.public+"/shop/orders", "application/json", strings.NewReader(`{"n":1}`))
	if err != nil {
		d.t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusNoContent {
		d.t.Fatalf("the append got %s", res.Status)
	}
}

// pauseGroup returns once the server's member of a group has stopped working.
func (d *deployment) pauseGroup(group string) {
	d.t.Helper()
	readyz := func() string {
		res, err := http.Get("http://" + d.health + "/readyz")
		if err != nil {
			return ""
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		return string(text)
	}
	wait.For(d.t, "the server", func() bool { return readyz() == "ready\n" })
	ctx := wait.Context(d.t)
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: d.redis.URL()}})
	if err != nil {
		d.t.Fatal(err)
	}
	defer rt.Stop(context.Background())
	stream, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders", ReadOnly: true, ExternalArchive: true})
	if err != nil {
		d.t.Fatal(err)
	}
	if err := stream.Group(group).Pause(ctx); err != nil {
		d.t.Fatal(err)
	}
	wait.For(d.t, "the pause", func() bool { return strings.Contains(readyz(), "/group/"+group+"/") })
}

// prometheusServer is a running Prometheus.
type prometheusServer struct {
	t       *testing.T
	address string
}

// shortenRules returns the shipped rules with times of seconds. A recorded series shows that they are evaluated.
func shortenRules(t *testing.T) string {
	text, err := os.ReadFile("../../metrics/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	rules := regexp.MustCompile(`for: \w+`).ReplaceAllString(string(text), "for: 1s")
	rules = regexp.MustCompile(`\[\d+m\]`).ReplaceAllString(rules, "[3s]")
	rules = strings.ReplaceAll(rules, "]) < 600", "]) < 3")
	rules = regexp.MustCompile(`(_seconds\)?) > \d+`).ReplaceAllString(rules, "$1 > 2")
	return regexp.MustCompile(`- name: (\S+)\n    rules:\n`).ReplaceAllString(rules, "$0      - {record: evaluated, expr: vector(1), labels: {group: $1}}\n")
}

func startPrometheus(t *testing.T, d *deployment) prometheusServer {
	config := d.write("prometheus.yaml", fmt.Sprintf(`
global: {scrape_interval: 1s, evaluation_interval: 500ms}
rule_files: [%q]
scrape_configs:
  - {job_name: serve, static_configs: [{targets: [%s]}]}
  - {job_name: nodes, static_configs: [{targets: [%s]}]}
`, d.write("alerts.yaml", shortenRules(t)), d.health, strings.Join(d.addresses, ", ")))
	p := prometheusServer{t: t, address: redistest.FreeAddr(t)}
	d.start(exec.Command("prometheus", "--config.file", config, "--web.listen-address", p.address,
		"--storage.tsdb.path", filepath.Join(d.dir, "tsdb"), "--log.level", "warn"))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(strings.Join(p.query("ALERTS"), "\n"))
		}
	})
	return p
}

// query returns the labels of each series of a result, or nothing while Prometheus starts.
func (p prometheusServer) query(expr string) (series []string) {
	res, err := http.Get("http://" + p.address + "/api/v1/query?query=" + url.QueryEscape(expr))
	if err != nil {
		return nil
	}
	defer res.Body.Close()
	var reply struct {
		Error string
		Data  struct {
			Result []struct{ Metric json.RawMessage }
		}
	}
	_ = json.NewDecoder(res.Body).Decode(&reply)
	if res.StatusCode == http.StatusBadRequest {
		p.t.Fatalf("%s: %s", expr, reply.Error)
	}
	for _, r := range reply.Data.Result {
		series = append(series, string(r.Metric))
	}
	return series
}

func (p prometheusServer) waitFor(what, expr string) {
	p.t.Helper()
	wait.For(p.t, what, func() bool { return len(p.query(expr)) > 0 })
	p.t.Log("Prometheus has", what)
}

// serverSeries returns the series of evtlog in a scrape of the server.
func (p prometheusServer) serverSeries() (series []string) {
	p.t.Helper()
	wait.For(p.t, "a scrape", func() bool {
		series = p.query(`{job="serve",__name__=~"evtlog_.+"}`)
		return len(series) > 0
	})
	return series
}

// waitForQuiet waits for two seconds in which both groups of rules were evaluated, and no page was pending, although
// the record of the paused group was older than each limit. The disk of this machine may really be nearly full.
func (p prometheusServer) waitForQuiet() {
	p.t.Helper()
	p.waitFor("no page", `absent_over_time(ALERTS{severity="page",alertname!="EvtlogDiskNearlyFull"}[2s])
		and on () count(count_over_time(evaluated[2s]) >= 2) == 2
		and on () min_over_time(evtlog_group_oldest_pending_age_seconds{group="paused"}[2s]) > 4`)
}
