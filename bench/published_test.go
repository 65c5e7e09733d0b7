package main

import (
	"os"
	"strings"
	"testing"
)

func TestPublishedFiguresMatchRecordedRuns(t *testing.T) {
	h, err := readHeadline("../docs/bench")
	if err != nil {
		t.Fatal(err)
	}
	tables := "<!-- figures -->\n\n" + h.tables() + "\n<!-- end of figures -->"
	for path, want := range map[string]string{
		"../README.md":                    tables,
		"../docs/reference/benchmarks.md": tables,
		"../docs/img/benchmarks.svg":      string(h.chart()),
	} {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(text), want) {
			t.Errorf("%s lacks the recorded figures; run scripts/bench.sh docs", path)
		}
	}
}

// The README and the benchmark page say in prose which system wins.
func TestPublishedClaimsMatchRecordedRuns(t *testing.T) {
	h, err := readHeadline("../docs/bench")
	if err != nil {
		t.Fatal(err)
	}
	ratioOf := func(row string) float64 { return median(h.rows[row].ratio) }
	for claim, holds := range map[string]bool{
		"JetStream answers a single caller sooner":     ratioOf("embedded-latency") > 1,
		"SQLite answers a single caller sooner":        ratioOf("embedded-latency-vs-sqlite") > 1,
		"evtlog is faster with your own Redis":         ratioOf("pipeline") > 1,
		"JetStream is faster if evtlog writes Parquet": ratioOf("pipeline-parquet") < 1,
		"SQLite is faster with batches":                ratioOf("embedded-commands-vs-batched") < 1,
		"embedded JetStream is faster by default":      ratioOf("embedded-commands-vs-default") < 1,
		"the JetStream server is faster by default":    ratioOf("serve-post-vs-default") < 1,
	} {
		if !holds {
			t.Errorf("it is no longer true that %s: correct the text below the published tables", claim)
		}
	}
}
