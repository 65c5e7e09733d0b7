package console

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

func TestADelayedGroupIsBehindFromWhenItsRecordWasDue(t *testing.T) {
	t.Parallel()
	appended := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	oldest, err := evtid.Through(appended)
	if err != nil {
		t.Fatal(err)
	}
	lag := runtime.Lag{Entries: 1, Exact: true, Oldest: oldest, Delay: time.Hour, NotDue: 7}
	g := groupOf(lag, counts{}, false, nil, group{}, 0)
	if g.Oldest != appended.Add(time.Hour).UnixMilli() || g.Lag != 1 || g.NotDue != 7 || g.Delay != 3_600_000 {
		t.Errorf("the group is %+v", g)
	}
}

func TestAMemberThatSendsOnlyHeartbeatsIsNotDown(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		delay, idle time.Duration
		down        bool
	}{{time.Hour, 6 * time.Second, false}, {time.Hour, time.Minute, true}, {0, 6 * time.Second, true}} {
		others := []member{{Name: "m", State: "silent", Reply: c.idle.Milliseconds()}}
		if g := groupOf(runtime.Lag{Exact: true, Delay: c.delay}, counts{}, false, others, group{}, 0); g.Down != c.down {
			t.Errorf("with %+v the group is %+v", c, g)
		}
	}
}
