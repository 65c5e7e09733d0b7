package publisher

import (
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

func TestBacklogLimit(t *testing.T) {
	for maxMemory, want := range map[int64]int{0: maxBacklog, 1: minBacklog, 400e6: 100e6, 8e9: maxBacklog} {
		if got := backlogLimit(maxMemory); got != want {
			t.Errorf("backlogLimit(%d) = %d, want %d", maxMemory, got, want)
		}
	}
}

// Each record is 1 MB, and the limit is 80 MB. appended and archived are running totals.
func TestPressureFollowsTheBacklog(t *testing.T) {
	id := func(n int) evtid.ID { return evtid.AtOrBelow(uint64(evtid.EpochMillis)+uint64(n), 0) }
	b, appended := backlog{limit: 80e6}, 0
	for _, step := range []struct {
		name                       string
		appended, archived, checks int
		want                       pressure
	}{
		{"little", 9, 0, 0, relaxed},
		{"an eighth", 10, 0, 0, rising},
		{"half", 40, 0, 0, behind},
		{"below half again", 40, 20, 1, behind},
		{"small again", 40, 35, 1, relaxed},
		{"just below the limit", 114, 35, 0, behind},
		{"at the limit", 115, 35, 0, blocking},
		{"a slow archiver", 115, 35, stalledAfter - 1, blocking},
		{"it makes room", 115, 36, 1, behind},
		{"archiving stalls", 116, 36, stalledAfter, stalled},
		{"a long outage", 1036, 36, 1, stalled},
		{"archiving resumes", 1036, 56, 1, behind},
		{"appends get half of its progress", 1045, 56, 0, behind},
		{"and no more", 1046, 56, 0, blocking},
		{"it has caught up", 1046, 1046, 1, relaxed},
		{"the limit is the old one", 1126, 1046, 0, blocking},
	} {
		for appended < step.appended {
			appended++
			b.add(id(appended), 1e6)
		}
		for range step.checks {
			b.observe(id(step.archived))
		}
		if got := b.pressure(); got != step.want {
			t.Fatalf("%s: pressure %d with %d bytes, want %d", step.name, got, b.bytes, step.want)
		}
	}
}
