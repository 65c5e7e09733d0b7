package main

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"math"
	"strings"
)

// Dimensions, in SVG user units, of the charts.
const (
	chartWidth = 960
	lineHeight = 22
	margin     = 16
	captionGap = 18
)

// The colours also differ in lightness, for readers with red-green colour blindness.
const (
	colourMet    = "#2a7f62"
	colourMissed = "#d1495b"
	colourNone   = "#9aa5b1"
	colourText   = "#1f2933"
)

// drawing collects SVG elements.
type drawing struct{ bytes.Buffer }

func (d *drawing) open(height, fontSize int, title string) {
	fmt.Fprintf(d, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="%d" fill="%s">`+"\n",
		chartWidth, height, fontSize, colourText)
	fmt.Fprintf(d, "<title>%s</title>\n<rect width=\"%d\" height=\"%d\" fill=\"#ffffff\"/>\n", escapeXML(title), chartWidth, height)
	d.text(margin, margin+8, "start", "bold", title)
}

func (d *drawing) close() []byte {
	d.WriteString("</svg>\n")
	return d.Bytes()
}

func (d *drawing) text(x, y float64, anchor, weight, s string) {
	fmt.Fprintf(d, `<text x="%.1f" y="%.1f" text-anchor="%s" font-weight="%s">%s</text>`+"\n", x, y, anchor, weight, escapeXML(s))
}

func (d *drawing) line(x1, y1, x2, y2 float64, colour string) {
	fmt.Fprintf(d, `<line x1="%.1f" y1="%.1f" x2="%.1f" y2="%.1f" stroke="%s"/>`+"\n", x1, y1, x2, y2, colour)
}

func escapeXML(s string) string {
	var b bytes.Buffer
	_ = xml.EscapeText(&b, []byte(s))
	return b.String()
}

func colour(r Row) string {
	if r.OK {
		return colourMet
	}
	return colourMissed
}

// Dimensions of a panel, which plots one row.
const (
	panelWidth  = 440
	panelHeight = 190
	panelInset  = 44
)

// drawGrowthChart returns an SVG image with one panel per growth row. Each panel plots cost against
// size on logarithmic axes.
func drawGrowthChart(rows []Row) []byte {
	bottom := float64(margin + 2*lineHeight + (len(rows)+1)/2*panelHeight)
	var d drawing
	d.open(int(bottom)+margin, 12, "Cost of one unit of work over size: a level line grows no faster than its work")
	for i, row := range rows {
		d.panel(row, float64(margin+i%2*(panelWidth+margin)), float64(margin+2*lineHeight+i/2*panelHeight))
	}
	return d.close()
}

func (d *drawing) panel(r Row, left, top float64) {
	d.text(left, top, "start", "bold", fmt.Sprintf("%s: exponent %.2f (target %s)", r.Name, r.Ratio, r.formatTarget()))
	width, height := float64(panelWidth-2*panelInset), float64(panelHeight-3*panelInset/2)
	x0, y0 := left+panelInset, top+12
	xs, ys := axis(r.Points, func(p Point) float64 { return p.X }), axis(r.Points, Point.cost)
	d.line(x0, y0, x0, y0+height, colourNone)
	d.line(x0, y0+height, x0+width, y0+height, colourNone)
	var path []string
	for _, p := range r.Points {
		x, y := x0+xs.at(p.X)*width, y0+(1-ys.at(p.Cost))*height
		path = append(path, fmt.Sprintf("%.1f,%.1f", x, y))
		fmt.Fprintf(d, `<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`+"\n", x, y, colour(r))
		d.text(x, y0+height+14, "middle", "normal", formatSize(p.X))
		d.text(x, y-7, "middle", "normal", formatNumber(p.Cost)+" µs")
	}
	fmt.Fprintf(d, `<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`+"\n", strings.Join(path, " "), colour(r))
}

// scale is a logarithmic axis. It spans at least a factor of ten, so that noise
// does not look like growth.
type scale struct{ low, high float64 }

func axis(points []Point, metric func(Point) float64) scale {
	s := scale{math.Inf(1), math.Inf(-1)}
	for _, p := range points {
		if v := metric(p); v > 0 {
			s.low, s.high = min(s.low, math.Log10(v)), max(s.high, math.Log10(v))
		}
	}
	if missing := 1 - (s.high - s.low); missing > 0 {
		s.low, s.high = s.low-missing/2, s.high+missing/2
	}
	return s
}

// at returns the position of v on the axis, between 0 and 1.
func (s scale) at(v float64) float64 {
	if v <= 0 {
		return 0
	}
	return (math.Log10(v) - s.low) / (s.high - s.low)
}

// formatSize abbreviates a number, for example as "10k" or "2M".
func formatSize(v float64) string {
	switch {
	case v >= 1e6:
		return fmt.Sprintf("%gM", v/1e6)
	case v >= 1e3:
		return fmt.Sprintf("%gk", v/1e3)
	}
	return fmt.Sprintf("%g", v)
}
