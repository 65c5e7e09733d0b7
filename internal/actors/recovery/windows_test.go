package recovery

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

func TestArchiverThatStaysBehindKeepsFewBacklogs(t *testing.T) {
	const seconds, window = 1000, 100
	w := windows{length: window * time.Second, now: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
	var ids []evtid.ID
	for range seconds {
		w.now = w.now.Add(time.Second)
		id, _ := evtid.Before(w.now.Add(-time.Hour))
		ids = append(ids, id)
		w.backlogs, _ = w.covering(id)
	}
	if len(w.backlogs) > 23 {
		t.Errorf("%d backlogs are stored", len(w.backlogs))
	}
	open := w.open(redislog.Span{To: evtid.Max})
	for i, id := range ids {
		exact := w.length - time.Duration(seconds-1-i)*time.Second
		got := w.remaining(id)
		if got > max(exact+gracePeriod(w.length), 0) || exact > 0 && got < exact || open.After.Less(id) != (got >= 0) {
			t.Fatalf("%s remain for record %d, want %s; windows are open after %s", got, i, exact, open.After)
		}
	}
}
