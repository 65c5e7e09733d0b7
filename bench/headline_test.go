package main

import (
	"strings"
	"testing"
)

// recordRuns writes five reports with the named rows, and returns their directory.
func recordRuns(t *testing.T, names []string) string {
	t.Helper()
	dir := t.TempDir()
	for run, product := range []float64{30_000, 17_287, 9000, 12_000, 18_000} {
		var report Report
		for _, name := range names {
			report.Rows = append(report.Rows, Row{Name: name, Product: product, Limit: 1000, Ratio: product / 1000})
		}
		if err := writeReport(headlinePath(dir, run), report); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestHeadlineShowsMedianAndRange(t *testing.T) {
	h, err := readHeadline(recordRuns(t, headlineNames()))
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(h.tables(), "| 17,300/s | 1,000/s | 17.29 (9.00–30.00) |") {
		t.Errorf("the tables are\n%s", h.tables())
	}
	const background, bars = 1, 9
	if countElements(t, h.chart())["rect"] != background+bars {
		t.Errorf("the chart is\n%s", h.chart())
	}
}

func TestHeadlineRejectsRunsThatLackARow(t *testing.T) {
	if _, err := readHeadline(recordRuns(t, headlineNames()[1:])); err == nil {
		t.Error("the runs were accepted")
	}
}
