package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func recorded(t *testing.T) results {
	t.Helper()
	all, err := readResults("..")
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestRecordingReplacesOnlyTheMeasuredRows(t *testing.T) {
	before := recorded(t)
	measured := Row{Name: "embedded-commands", Ratio: 17.287, Rounds: []float64{30_000, 17_287, 9000}, LimitRounds: []float64{1000, 1000, 1000}}
	after := before.with(Report{Rows: []Row{measured, {Name: "pipeline", Error: "no disk"}}})
	if !strings.Contains(after.headline(), "| 17,300/s | 1,000/s | 17.29 (9.00–30.00) |") {
		t.Errorf("the tables are\n%s", after.headline())
	}
	for _, r := range before.rowsOf(catalogue()) {
		if r.Name != measured.Name && after.row(r.Name).Ratio != r.Ratio {
			t.Errorf("%s has changed to %+v", r.Name, after.row(r.Name))
		}
	}
	const background, bars = 1, 9
	if countElements(t, after.chart())["rect"] != background+bars {
		t.Errorf("the chart is\n%s", after.chart())
	}
}

func TestPublishedFiguresMatchRecordedRuns(t *testing.T) {
	files, err := recorded(t).files("..")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		text, err := os.ReadFile(filepath.Join("..", name))
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(text, want) {
			t.Errorf("%s lacks the recorded figures; run go run ./bench -publish", name)
		}
	}
}

// The README and the benchmark page say in prose which system wins.
func TestPublishedClaimsMatchRecordedRuns(t *testing.T) {
	all := recorded(t)
	ratioOf := func(row string) float64 { return all.row(row).Ratio }
	for claim, holds := range map[string]bool{
		"evtlog has the highest synced throughput":     min(ratioOf("embedded-commands"), ratioOf("embedded-commands-vs-batched")) > 1,
		"SQLite answers a single caller sooner":        ratioOf("embedded-latency-vs-sqlite") > 1,
		"evtlog is faster with your own Redis":         ratioOf("pipeline") > 1,
		"JetStream is faster if evtlog writes Parquet": ratioOf("pipeline-parquet") < 1,
		"batched SQLite is faster on a slow disk":      ratioOf("embedded-slow-disk") < 1,
		"JetStream answers sooner by default":          ratioOf("embedded-latency-vs-default") > 1,
		"the JetStream server is faster by default":    ratioOf("serve-post-vs-default") < 1,
	} {
		if !holds {
			t.Errorf("it is no longer true that %s: correct the text below the published tables", claim)
		}
	}
}
