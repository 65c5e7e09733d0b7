package lifecycle

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/notice"
)

// One record is two days old, and one is new. One group has read the old one, the other nothing.
func TestExpiryCoversOnlyRecordsAndIsReportedToTheGroupsThatMissThem(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const name evtlog.StreamName = "q/s"
	ctx, srv, store := t.Context(), redistest.Start(t), archivetest.NewMemory()
	client, err := redislog.Open(ctx, redislog.Config{URL: srv.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour})
	must(err)
	defer client.Close()
	recoverer := recoverytest.New(client.Log(name), store, nil)
	_, err = recoverer.Await(ctx)
	must(err)
	var records []evtlog.Record
	for _, age := range []time.Duration{48 * time.Hour, 0} {
		id, err := evtid.Before(time.Now().Add(-age))
		must(err)
		id = id.Next()
		srv.Do("XADD", name.Key(), id.Entry(), "n", "1")
		records = append(records, evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("n", "1")}})
	}
	old := records[0].ID
	watermark, err := store.Append(ctx, name, evtid.ID{}, records)
	must(err)
	srv.Do("SET", name.Archived(), watermark.String())
	for group, position := range map[string]string{"done": old.Entry(), "unread": "0"} {
		srv.Do("XGROUP", "CREATE", name.Key(), group, position)
		srv.Do("XGROUP", "CREATE", name.CatchUpStream(group), group, "0", "MKSTREAM")
	}

	var lost []notice.Lost
	s := Stream{Redis: client.Log(name), Archive: store, Recovery: recoverer, Observer: func(e notice.Notice) {
		if l, ok := e.(notice.Lost); ok {
			lost = append(lost, l)
		}
	}}
	for range 2 {
		must(s.Expire(ctx, newestExpiredID(time.Now(), 24*time.Hour)))
	}
	f, err := store.Floor(ctx, name)
	must(err)
	if f.Deleted != old {
		t.Errorf("the floor is %s, want the expired record %s", f.Deleted, old)
	}
	if len(lost) != 1 || lost[0].Group != "unread" || lost[0].To != old {
		t.Errorf("reported as lost: %+v", lost)
	}
}
