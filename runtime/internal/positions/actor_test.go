package positions

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// After Redis is wiped, a used dead-letter stream is empty too, and its first cycle must restore it
// from the archive.
func TestOnlyUnusedDeadLetterStreamSkipsCycle(t *testing.T) {
	const stream evtlog.StreamName = "q/s"
	dead := stream.Dead()
	for name, c := range map[string]struct {
		stream, archived evtlog.StreamName
		empty, want      bool
	}{
		"unused":                     {dead, stream, true, true},
		"in redis":                   {dead, stream, false, false},
		"with archived dead letters": {dead, dead, true, false},
		"with archived groups":       {dead, dead.Positions(), true, false},
		"no dead-letter stream":      {stream, dead, true, false},
	} {
		store := archivetest.NewMemory()
		if _, err := store.Append(t.Context(), c.archived, evtid.ID{}, archivetest.Records(1, 1)); err != nil {
			t.Fatal(err)
		}
		var tracker activity.Tracker
		if c.empty {
			tracker.MarkEmpty()
		}
		k := New(Config{Stream: c.stream, Archive: store, Activity: &tracker})
		if got := k.isUnusedDeadStream(t.Context()); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
