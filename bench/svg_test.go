package main

import (
	"encoding/xml"
	"errors"
	"io"
	"math"
	"strings"
	"testing"
)

// countElements counts the elements of svg by name, and fails the test if the XML is malformed.
func countElements(t *testing.T, svg []byte) map[string]int {
	t.Helper()
	found := map[string]int{}
	for d := xml.NewDecoder(strings.NewReader(string(svg))); ; {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			return found
		}
		if err != nil {
			t.Fatalf("%v in\n%s", err, svg)
		}
		if e, ok := token.(xml.StartElement); ok {
			found[e.Name.Local]++
		}
	}
}

func TestDrawGrowthChart(t *testing.T) {
	s := series{name: "grow-x <A & B>", unit: "one record"}
	svg := drawGrowthChart([]Row{s.row([]Point{{X: 10, Cost: 2}, {X: 1000, Cost: 2.5}, {X: 2e6, Cost: 2.2}})})
	if found := countElements(t, svg); found["circle"] != 3 || found["polyline"] != 1 {
		t.Errorf("%v in\n%s", found, svg)
	}
	for _, part := range []string{"grow-x", "1k", "2M", "2.5 µs", "&lt;A &amp; B&gt;"} {
		if !strings.Contains(string(svg), part) {
			t.Errorf("the chart lacks %q", part)
		}
	}
	if strings.Contains(string(svg), "NaN") || strings.Contains(string(svg), "Inf") {
		t.Errorf("the chart has a place that is no number:\n%s", svg)
	}
}

func TestAxisSpansAtLeastFactorOfTen(t *testing.T) {
	flat := axis([]Point{{Cost: 5}, {Cost: 5}}, Point.cost)
	if got := flat.at(5); math.Abs(got-0.5) > 1e-9 {
		t.Errorf("a level line lies at %v", got)
	}
	wide := axis([]Point{{Cost: 1}, {Cost: 1000}}, Point.cost)
	if wide.at(1) != 0 || wide.at(1000) != 1 || wide.at(0) != 0 {
		t.Errorf("%v, %v, %v", wide.at(1), wide.at(1000), wide.at(0))
	}
}
