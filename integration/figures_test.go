package integration

import (
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the published figures from the recorded runs in docs/bench")

// figureRows are the rows of the published comparison with JetStream.
var figureRows = []struct{ name, workload, sync string }{
	{"pipeline", "Go library: 64 writers, one ordered consumer group, two live readers", "Every second"},
	{"pipeline-parquet", "Go library, with evtlog also writing Parquet", "Every second"},
	{"pipeline-vs-default", "Go library, against JetStream's default settings", "evtlog: every second; JetStream: every 2 minutes"},
	{"serve-post", "Server: 64 connections, one event per request", "Every write"},
	{"serve-post-vs-default", "Server, with default settings", "evtlog: every write; JetStream: every 2 minutes"},
}

const figuresHeader = `The table shows throughput in events per second on a %d-core machine, using GitHub webhook payloads of about 2 kB and 10,000 keys.
Each figure is the median of five runs. The machine's speed varies, so the ratio compares measurements that were taken back to back,
and can differ from the quotient of the two medians. The range shows the lowest and the highest ratio of the five runs.

| Workload | Sync to disk | evtlog | NATS JetStream | Ratio (range) |
|---|---|--:|--:|--:|
`

// recordedRun is the part of a benchmark report that the table shows.
type recordedRun struct {
	Host struct{ Cores int }
	Rows []struct {
		Name                  string
		Product, Limit, Ratio float64
	}
}

func loadRecordedRuns(t *testing.T) []recordedRun {
	runs := make([]recordedRun, 5)
	for i := range runs {
		report := readText(t, fmt.Sprintf("../docs/bench/headline-%d.json", i+1))
		if err := json.Unmarshal([]byte(report), &runs[i]); err != nil {
			t.Fatal(err)
		}
	}
	return runs
}

// resultsOf returns evtlog's throughput, JetStream's throughput and their ratio for each run of a row.
func resultsOf(t *testing.T, runs []recordedRun, name string) (ours, theirs, ratios []float64) {
	for _, run := range runs {
		for _, row := range run.Rows {
			if row.Name == name && row.Ratio > 0 {
				ours = append(ours, row.Product)
				theirs = append(theirs, row.Limit)
				ratios = append(ratios, row.Ratio)
			}
		}
	}
	if len(ratios) != len(runs) {
		t.Fatalf("%d of %d recorded runs have figures for %s", len(ratios), len(runs), name)
	}
	return ours, theirs, ratios
}

func median(values []float64) float64 {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// formatThroughput rounds to hundreds, so that 17287 becomes "17,300".
func formatThroughput(perSecond float64) string {
	rounded := int(math.Round(perSecond/100)) * 100
	if rounded < 1000 {
		return fmt.Sprint(rounded)
	}
	return fmt.Sprintf("%d,%03d", rounded/1000, rounded%1000)
}

// scripts/bench.sh runs this test with -update to rewrite the tables.
func TestPublishedFiguresMatchRecordedRuns(t *testing.T) {
	t.Parallel()
	runs := loadRecordedRuns(t)
	table := fmt.Sprintf(figuresHeader, runs[0].Host.Cores)
	for _, row := range figureRows {
		ours, theirs, ratios := resultsOf(t, runs, row.name)
		table += fmt.Sprintf("| %s | %s | %s | %s | %.2f (%.2f–%.2f) |\n", row.workload, row.sync,
			formatThroughput(median(ours)), formatThroughput(median(theirs)), median(ratios), slices.Min(ratios), slices.Max(ratios))
	}
	if _, _, ratios := resultsOf(t, runs, "serve-post-vs-default"); median(ratios) >= 1 {
		t.Error("JetStream is no longer faster with default settings: correct the text below the README's table")
	}

	marks := regexp.MustCompile(`(?s)(<!-- figures -->).*(<!-- end of figures -->)`)
	for _, path := range []string{readmePath, "../docs/reference/benchmarks.md"} {
		text := readText(t, path)
		want := marks.ReplaceAllString(text, "$1\n"+table+"\n$2")
		if *update {
			if err := os.WriteFile(path, []byte(want), 0o600); err != nil {
				t.Fatal(err)
			}
		} else if text != want || !marks.MatchString(text) {
			t.Errorf("%s lacks these figures; run scripts/bench.sh docs:\n%s", path, table)
		}
	}
}
