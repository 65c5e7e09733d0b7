//go:build plants

package main

import (
	"io"
	"testing"
	"time"
)

// TestRemovalsAreFound takes minutes, so it has a build tag.
func TestRemovalsAreFound(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // a storm with violations keeps its logs
	for _, test := range []struct{ plant, fault, rule string }{
		{"no-void", arrivingLate, single}, {"no-floor", forgetting, noForks}, {"no-gap-check", arrivingLate, keyOrder},
	} {
		t.Run(test.plant, func(t *testing.T) {
			o := options{duration: 15 * time.Second, seed: 5, plant: test.plant, fault: test.fault, print: t.Output(), progress: io.Discard}
			if sum, err := o.run(t.Context()); err != nil || sum.Broken[test.rule] == 0 {
				t.Errorf("%q is not among the broken rules %v; error: %v", test.rule, sum.Broken, err)
			}
		})
	}
}
