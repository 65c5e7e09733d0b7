package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// resultsFile contains the published results. The path is relative to the repository's root.
const resultsFile = "bench/results.json"

// results contains the recorded reports, oldest first. Each row occurs only in the report that
// measured it last, so that every figure stays with its machine and revision.
type results []Report

func readResults(root string) (all results, err error) {
	text, err := os.ReadFile(filepath.Join(root, resultsFile))
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &all); err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", resultsFile, err)
	}
	return all, nil
}

// with returns the results with the rows of latest in place of their predecessors. A row that could
// not be measured replaces nothing.
func (all results) with(latest Report) (merged results) {
	latest = latest.without(func(r Row) bool { return r.Error != "" })
	for _, report := range all {
		merged = append(merged, report.without(func(r Row) bool { return latest.contains(r.Name) }))
	}
	merged = append(merged, latest)
	return slices.DeleteFunc(merged, func(r Report) bool { return len(r.Rows) == 0 })
}

func (r Report) without(unwanted func(Row) bool) Report {
	r.Rows = slices.DeleteFunc(slices.Clone(r.Rows), unwanted)
	return r
}

func (r Report) contains(name string) bool {
	return slices.ContainsFunc(r.Rows, func(row Row) bool { return row.Name == name })
}

// find returns a row and the number of its report, counting from 1. Both are zero if the row has not
// been recorded.
func (all results) find(name string) (Row, int) {
	for i, report := range all {
		for _, r := range report.Rows {
			if r.Name == name {
				return r, i + 1
			}
		}
	}
	return Row{}, 0
}

func (all results) row(name string) Row {
	r, _ := all.find(name)
	return r
}

// cores returns the number of cores on which the first headline row was measured.
func (all results) cores() int {
	_, recording := all.find(headlineTables[0].rows[0].name)
	return all[recording-1].Host.Cores
}

// publish adds a report to the results, and rewrites the files that show the results.
func publish(ctx context.Context, latest Report) error {
	root, err := moduleRoot(ctx)
	if err != nil {
		return err
	}
	all, err := readResults(root)
	if err != nil {
		return err
	}
	files, err := all.with(latest).files(root)
	if err != nil {
		return err
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(root, name), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// files returns the contents that the published files should have, by their paths below root.
func (all results) files(root string) (map[string][]byte, error) {
	recorded, err := json.MarshalIndent(all, "", "  ")
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{
		resultsFile:               append(recorded, '\n'),
		"docs/img/benchmarks.svg": all.chart(),
		"docs/growth.svg":         drawGrowthChart(all.rowsOf(growthBenchmarks())),
	}
	const begin, end = "<!-- figures -->\n\n", "\n<!-- end of figures -->"
	for name, figures := range map[string]string{
		"README.md":                        all.headline(),
		"docs/reference/benchmarks.md":     all.headline(),
		"docs/contributing/performance.md": all.targetTable() + "\n" + all.recordingTable(),
	} {
		page, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			return nil, err
		}
		before, rest, _ := strings.Cut(string(page), begin)
		_, after, found := strings.Cut(rest, end)
		if !found {
			return nil, fmt.Errorf("%s has no place for the figures; add %q", name, begin+end)
		}
		files[name] = []byte(before + begin + figures + end + after)
	}
	return files, nil
}

// rowsOf returns the recorded rows of the benchmarks, in the order of the benchmarks.
func (all results) rowsOf(benchmarks []benchmark) (rows []Row) {
	for _, b := range benchmarks {
		for _, name := range b.names {
			if r, recording := all.find(name); recording > 0 {
				rows = append(rows, r)
			}
		}
	}
	return rows
}

func (all results) targetTable() string {
	var b strings.Builder
	b.WriteString("| row | ratio | target | reached | evtlog | limit or peer | unit | against | events; durability of evtlog | recording |\n")
	b.WriteString("|---|---|---|---|---|---|---|---|---|---|\n")
	for _, r := range all.rowsOf(catalogue()) {
		_, recording := all.find(r.Name)
		fmt.Fprintf(&b, "| %s | %.2f | %s | %s | %s | %s | %s | %s | %s | %d |\n", r.Name, r.Ratio, r.formatTarget(), formatReached(r),
			formatNumber(r.Product), formatNumber(r.Limit), r.Unit, r.Against, r.Setting, recording)
	}
	return b.String()
}

func (all results) recordingTable() string {
	var b strings.Builder
	b.WriteString("| recording | date | revision | machine | load before; after | versions |\n|---|---|---|---|---|---|\n")
	for i, report := range all {
		h := report.Host
		versions := []string{h.Go, "Redis " + h.Redis}
		for _, module := range slices.Sorted(maps.Keys(h.Peers)) {
			versions = append(versions, strings.TrimPrefix(module, "github.com/")+" "+h.Peers[module])
		}
		fmt.Fprintf(&b, "| %d | %s | %s | %s, %d cores, %s | %s; %s | %s |\n",
			i+1, h.Date, h.Revision, h.CPU, h.Cores, h.System, h.LoadBefore, h.LoadAfter, strings.Join(versions, ", "))
	}
	return b.String()
}
