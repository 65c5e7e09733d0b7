package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// A headlineTable is a published table. Its intro ends with the names of the columns.
type headlineTable struct {
	intro string
	rows  []headlineRow
}

// A headlineRow contains the name of a row, the first two cells, and the suffix of its values.
type headlineRow struct{ name, workload, detail, suffix string }

var headlineTables = []headlineTable{
	{
		intro: `**Embedded in a Go program.** Each command appends one small event to one of 10,000 keys, and evtlog syncs the event to disk before it replies.
The other systems also sync before they reply, except for JetStream's default, which syncs every 2 minutes. The ratio is evtlog's figure
divided by the other figure, so a higher ratio favours evtlog for throughput, and a lower ratio favours evtlog for latency.

| Workload | Compared with | evtlog | Other | Ratio (range) |`,
		rows: []headlineRow{
			{"embedded-commands", "Throughput, 64 callers", "NATS JetStream, syncing every write", "/s"},
			{"embedded-commands-vs-sqlite", "Throughput, 64 callers", "SQLite", "/s"},
			{"embedded-commands-vs-batched", "Throughput, 64 callers", "SQLite, batched transactions", "/s"},
			{"embedded-commands-vs-default", "Throughput, 64 callers", "JetStream's default", "/s"},
			{"embedded-latency", "Median latency, one caller", "JetStream, syncing every write", " µs"},
			{"embedded-latency-vs-sqlite", "Median latency, one caller", "SQLite", " µs"},
			{"embedded-latency-vs-default", "Median latency, one caller", "JetStream's default", " µs"},
			{"embedded-slow-disk", "Throughput, 2 ms added to each sync", "SQLite, batched transactions", "/s"},
			{"embedded-slow-disk-latency", "Median latency, 2 ms added to each sync", "SQLite, batched transactions", " µs"},
			{"embedded-keys", "Throughput, 100,000 keys", "evtlog with 100 keys", "/s"},
		},
	},
	{
		intro: `**With your own Redis, or as a server.** The events are GitHub webhook payloads of about 2 kB, with 10,000 keys.
In the rows that sync every second, evtlog opts out of its guarantee with Batch durability.

| Workload | Sync to disk | evtlog | NATS JetStream | Ratio (range) |`,
		rows: []headlineRow{
			{"pipeline", "Own Redis: 64 writers, one ordered consumer group, two followers", "Every second", "/s"},
			{"pipeline-commit", "Own Redis, with `Commit` durability", "Every write", "/s"},
			{"pipeline-parquet", "Own Redis, with evtlog also writing Parquet", "Every second", "/s"},
			{"pipeline-vs-default", "Own Redis, against JetStream's default settings", "evtlog: every second; JetStream: every 2 minutes", "/s"},
			{"serve-post", "Server: 64 connections, one event per request", "Every write", "/s"},
			{"serve-post-vs-default", "Server, with default settings", "evtlog: every write; JetStream: every 2 minutes", "/s"},
		},
	},
}

const headlineMethod = `Each figure is the median of five runs on a %d-core machine. The machine's speed varies, so the ratio compares measurements from the same run,
and can differ from the quotient of the two medians. The range shows the lowest and the highest ratio of the five runs.
The ratios depend on the machine too: with slower cores and the same disk, they shift against evtlog.
`

// headline returns the tables of the README as Markdown. It omits rows that have not been recorded.
func (all results) headline() string {
	var b strings.Builder
	for _, table := range headlineTables {
		b.WriteString(table.intro + "\n|---|---|--:|--:|--:|\n")
		for _, row := range table.rows {
			r := all.row(row.name)
			ratios := r.ratios()
			if len(ratios) == 0 {
				continue
			}
			fmt.Fprintf(&b, "| %s | %s | %s | %s | %.2f (%.2f–%.2f) |\n", row.workload, row.detail,
				formatMedian(r.Rounds)+row.suffix, formatMedian(r.LimitRounds)+row.suffix, r.Ratio, slices.Min(ratios), slices.Max(ratios))
		}
		b.WriteString("\n")
	}
	fmt.Fprintf(&b, headlineMethod, all.cores())
	return b.String()
}

// formatMedian rounds the median to three significant digits, so that 17287 becomes "17,300".
func formatMedian(values []float64) string {
	v := median(values)
	step := max(1, math.Pow10(int(math.Log10(v))-2))
	digits := strconv.Itoa(int(math.Round(v/step) * step))
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}
