package main

import (
	"fmt"
	"slices"
)

// Dimensions of the headline chart, in SVG user units.
const (
	barLeft     = 310
	barMaxWidth = 550
	barHeight   = 20
	barPitch    = 28
)

// colourUnsynced marks a system that replies before it has synced.
const colourUnsynced = "#dde2e7"

// A bar shows the median and the range of one system's values.
type bar struct {
	label, colour string
	values        []float64
}

// chart returns an SVG image of the embedded rows.
func (all results) chart() []byte {
	const synced, unsynced = "NATS JetStream, syncing every write", "JetStream's default (replies before sync)"
	throughput := []bar{
		{"evtlog", colourMet, all.row("embedded-commands").Rounds},
		{synced, colourNone, all.row("embedded-commands").LimitRounds},
		{"SQLite", colourNone, all.row("embedded-commands-vs-sqlite").LimitRounds},
		{"SQLite, batched transactions", colourNone, all.row("embedded-commands-vs-batched").LimitRounds},
		{unsynced, colourUnsynced, all.row("embedded-commands-vs-default").LimitRounds},
	}
	latency := []bar{
		{"evtlog", colourMet, all.row("embedded-latency").Rounds},
		{synced, colourNone, all.row("embedded-latency").LimitRounds},
		{"SQLite", colourNone, all.row("embedded-latency-vs-sqlite").LimitRounds},
		{unsynced, colourUnsynced, all.row("embedded-latency-vs-default").LimitRounds},
	}
	var panels drawing
	y := panels.bars(margin+2*barPitch, "Commands per second with 64 callers (higher is better)", throughput)
	y = panels.bars(y+barPitch, "Median latency of one caller in microseconds (lower is better)", latency)
	panels.text(margin, y+captionGap, "start", "normal", fmt.Sprintf("Bars show the median of five runs on a %d-core machine, and lines show the range.", all.cores()))

	var d drawing
	d.open(int(y)+captionGap+margin, 17, "Embedded in a Go program: each command stores one event for one of 10,000 keys")
	fmt.Fprintf(&d, "<g font-size=\"14\">\n%s</g>\n", panels.Bytes())
	return d.close()
}

// bars draws a panel on a linear scale that starts at zero, and returns the panel's lower edge.
func (d *drawing) bars(top float64, title string, bars []bar) float64 {
	highest := 0.0
	for _, b := range bars {
		highest = max(highest, slices.Max(b.values))
	}
	unit := barMaxWidth / highest
	d.text(margin, top, "start", "bold", title)
	y := top
	for _, b := range bars {
		y += barPitch
		low, high := barLeft+unit*slices.Min(b.values), barLeft+unit*slices.Max(b.values)
		d.text(barLeft-10, y+5, "end", "normal", b.label)
		fmt.Fprintf(d, `<rect x="%d" y="%.1f" width="%.1f" height="%d" rx="2" fill="%s"/>`+"\n",
			barLeft, y-barHeight/2, unit*median(b.values), barHeight, b.colour)
		d.line(low, y, high, y, colourText)
		d.line(low, y-4, low, y+4, colourText)
		d.line(high, y-4, high, y+4, colourText)
		d.text(high+8, y+5, "start", "normal", formatMedian(b.values))
	}
	return y + barHeight
}
