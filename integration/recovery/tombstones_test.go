package recovery

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// The snapshot agrees with the archive's watermark, and a group has the erased record pending.
func TestASnapshotOfRedisDoesNotReviveErasedRecords(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Persistence)
	server := redistest.Start(t)
	store, err := history.New(evtlogtest.NewArchive(), history.Config{Bucket: t.TempDir()})
	check(t, err)
	cfg := runtime.StreamConfig{Archive: store, Durability: runtime.Commit, Retention: evtlog.KeepLast(100)}
	p := start(t, server.URL(), cfg)
	check(t, p.consume().Stop(wait.Context(t)))
	before := p.pay("before")
	erased := p.pay("ada")
	after := p.pay("after")
	server.Do("XREADGROUP", "GROUP", "credit", "c", "STREAMS", payments.Key(), ">")
	p.stop()
	server.Do("SAVE")
	eraser := start(t, server.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true})
	_, err = eraser.Erase(wait.Context(t), "ada")
	check(t, err)
	eraser.stop()

	server.Kill()
	server.Restart()
	p = start(t, server.URL(), cfg)
	p.consume()
	p.expectLog(before, after)
	p.expectHandled(before, after)
	if server.Do("XDEL", payments.Key(), erased.Entry()) != ":0" {
		t.Error("the erased record is still in Redis")
	}
}
