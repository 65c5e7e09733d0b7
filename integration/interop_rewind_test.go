package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// A failover or an operator can move a group's position back. Every record after the new position
// must then be redelivered in order, with its original ID.
func TestRewoundGroupRedeliversInOrder(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ids := appendN(t, log, 50)
	var got deliveries
	start(t, consumerConfig(srv, "m1", got.handle))
	waitUntilCaughtUp(t, srv, "g")
	srv.Do("XGROUP", "SETID", key, "g", ids[9].Entry())
	wait.For(t, "the rest is delivered again", func() bool { return len(got.ids()) == 90 })
	ids = append(ids, appendN(t, log, 5)...)
	wait.For(t, "and what is new", func() bool { return len(got.ids()) == 95 })
	waitUntilCaughtUp(t, srv, "g")
	want := slices.Concat(ids[:50], ids[10:50], ids[50:])
	if !slices.Equal(got.ids(), want) {
		t.Errorf("delivered %v", got.ids())
	}
}

// Redis reloads a heavily or completely trimmed stream from a snapshot or a rewritten append-only
// file. The records and the group must survive, and new IDs must continue to increase.
func TestTrimmedStreamSurvivesReloads(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	for how, reload := range map[string]func(srv *redistest.Server){
		"snapshot": func(srv *redistest.Server) { srv.Do("DEBUG", "RELOAD") },
		"append-only file": func(srv *redistest.Server) {
			srv.Do("BGREWRITEAOF")
			wait.For(t, "the file is rewritten", func() bool { return !rewriting(srv) })
			srv.Kill()
			srv.Restart()
		},
	} {
		for kept, retention := range map[string]evtlog.Keep{"some": evtlog.KeepLast(10), "nothing": evtlog.KeepFor(time.Millisecond)} {
			t.Run(how+", kept "+kept, func(t *testing.T) {
				srv := redistest.Start(t, "--appendonly", "yes", "--appendfsync", "always")
				store := openArchiveFile(t)
				declared := runtime.StreamConfig{Name: streamName, Retention: retention, Durability: runtime.Batch(1), Archive: store}
				cfg := fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Node: 1, Streams: []runtime.StreamConfig{declared}}
				srv.Do("XGROUP", "CREATE", key, "late", "0", "MKSTREAM")
				srv.Do("XGROUP", "CREATE", key+":late:late", "late", "0", "MKSTREAM")
				var ids []evtid.ID
				for round := range 3 {
					rt, err := fixture.StartForTest(testContext(t), cfg)
					if err != nil {
						t.Fatal(err)
					}
					log := rt.Stream(streamName)
					more := appendN(t, log, 40)
					if round > 0 && !ids[len(ids)-1].Less(more[0]) {
						t.Errorf("%s was appended behind %s", more[0], ids[len(ids)-1])
					}
					ids = append(ids, more...)
					wait.For(t, "the records to be older than KeepFor", func() bool { return time.Now().UnixMilli() > more[39].UnixMilli()+1 })
					if err := log.ArchiveAndTrim(testContext(t)); err != nil {
						t.Fatal(err)
					}
					if n, want := srv.Do("XLEN", key), fmt.Sprintf(":%d", retention.Last); n != want {
						t.Fatalf("%s entries are in Redis, want %s", n, want)
					}
					stop(t, rt)
					reload(srv)
				}
				_, log := startWithStream(t, srv, declared)
				records := collect(t, log, evtlog.Window{})
				if len(records) != len(ids) {
					t.Errorf("%d records are readable of %d", len(records), len(ids))
				}
				l := newRecorder()
				startRecordedConsumer(t, srv, "late", store, time.Hour, l, func(evtlog.Delivery) {})
				waitUntilCaughtUp(t, srv, "late")
				l.check(t, ids)
			})
		}
	}
}

// rewriting reports whether the server rewrites its append-only file, or is about to.
func rewriting(srv *redistest.Server) bool {
	info := srv.Do("INFO", "persistence")
	return !strings.Contains(info, "aof_rewrite_in_progress:0") || !strings.Contains(info, "aof_rewrite_scheduled:0")
}
