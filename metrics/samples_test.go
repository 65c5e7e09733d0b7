package metrics

import (
	"fmt"
	"testing"

	"github.com/evtlog/evtlog"
)

// Streams beyond maxStreams share one label. Their counts are summed, and their maximum age is
// reported.
func TestStreamsBeyondLimitAreAggregated(t *testing.T) {
	var names []evtlog.StreamName
	for n := range maxStreams {
		names = append(names, evtlog.StreamName(fmt.Sprint("q/", n)))
	}
	s := newSamples(nil)
	for _, name := range names {
		s.streamLabel(name)
	}
	for _, name := range []evtlog.StreamName{"q/x", "q/y"} {
		s.add(groupLag, 3, s.streamLabel(name), "g")
		s.addMax(groupAge, 3, s.streamLabel(name), "g")
	}
	other := []string{otherStreams, "g"}
	if lag, age := s.findOrCreate(groupLag, other).value, s.findOrCreate(groupAge, other).value; lag != 6 || age != 3 {
		t.Errorf("the lag is %v and the age %v, want 6 and 3", lag, age)
	}
}
