package main

import (
	"regexp"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/exampletest"
)

func TestMain(m *testing.M) { exampletest.Main(m, main) }

func TestEachRunHandlesOnlyItsNewEvent(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := exampletest.Run(t, "-data", dir)
	second := exampletest.Run(t, "-data", dir)

	oneEvent := regexp.MustCompile(`^EVT\w{11}: ada paid 12\.50\n$`)
	if !oneEvent.MatchString(first) || !oneEvent.MatchString(second) || first == second {
		t.Errorf("the runs printed %q and %q, want one new event each", first, second)
	}
}
