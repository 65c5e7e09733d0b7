package recovery

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// contents describes what recovery could change in Redis.
func contents(server *redistest.Server) string {
	return fmt.Sprint(
		server.List("HMGET", redislog.EpochKey(payments), "epoch", "server", "phase", "archive", "commit", "window"),
		server.Do("GET", payments.Archived()), server.Do("XLEN", payments.Key()), server.Do("XLEN", redislog.TrimMarkKey(payments)),
	)
}

// deployment returns a stopped system whose stream has Commit durability and one record.
func deployment(t *testing.T) (*redistest.Server, archive.Archive) {
	server, store := redistest.Start(t), evtlogtest.NewArchive()
	p := start(t, server.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Commit})
	p.pay("first")
	check(t, p.rt.Stop(wait.Context(t)))
	return server, store
}

func TestWrongArchiveChangesNothing(t *testing.T) {
	t.Parallel()
	server, _ := deployment(t)
	_, other := deployment(t) // its watermark is higher, as if Redis had lost records
	server.Do("HSET", redislog.EpochKey(payments), "server", "before a restart")
	before := contents(server)
	expect := func(what string, err error) {
		t.Helper()
		if !errors.As(err, new(*recovery.WrongArchiveError)) {
			t.Errorf("%s returned %v, want a wrong archive", what, err)
		}
	}
	expect("Open", startRuntime(t, runtime.Redis{URL: server.URL()}).open(runtime.StreamConfig{Archive: other, Durability: runtime.Commit}))
	for _, store := range []archive.Archive{other, evtlogtest.NewArchive()} {
		p := start(t, server.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true})
		_, err := p.Last(wait.Context(t))
		expect("Last", err)
		expect("Delete", p.Delete(wait.Context(t)))
	}
	if after := contents(server); after != before {
		t.Errorf("Redis changed from %s to %s", before, after)
	}
}

func TestOpenRejectsOtherSettings(t *testing.T) {
	t.Parallel()
	server, store := deployment(t)
	p := startRuntime(t, runtime.Redis{URL: server.URL()})
	expect := func(field string, cfg runtime.StreamConfig) {
		t.Helper()
		before := contents(server)
		err := p.open(cfg)
		if invalid, ok := errors.AsType[*evtlog.ConfigError](err); !ok || invalid.Field != field {
			t.Errorf("got %v, want an error about %s", err, field)
		}
		if after := contents(server); after != before {
			t.Errorf("Redis changed from %s to %s", before, after)
		}
	}
	expect("Archive", runtime.StreamConfig{ReadOnly: true})
	expect("Archive", runtime.StreamConfig{ExternalArchive: true})
	for range 2 { // the second time, only the archive knows the settings
		expect("Durability", runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
		expect("IdempotencyWindow", runtime.StreamConfig{Archive: store, Durability: runtime.Commit, IdempotencyWindow: time.Hour})
		server.Do("FLUSHALL")
	}
}

func TestOpeningAndReadingABlankStreamWritesNothing(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	p := start(t, server.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit})
	p.expectLog()
	check(t, p.ArchiveAndTrim(wait.Context(t)))
	check(t, p.rt.Stop(wait.Context(t)))
	if keys := server.List("KEYS", payments.Key()+"*"); len(keys) > 0 {
		t.Errorf("Redis contains %v", keys)
	}
}

func TestWriterWithoutTheArchiveStopsOnceCommitIsStored(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	early := start(t, server.URL(), runtime.StreamConfig{ExternalArchive: true})
	start(t, server.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit}).pay("first")
	wait.For(t, "the writer to report the mismatch", func() bool {
		return slices.ContainsFunc(early.rt.Health().Components, func(c runtime.Component) bool { return recovery.IsMismatch(c.Err) })
	})
	if _, err := early.Append(wait.Context(t), evtlog.F("data", "1")); !errors.As(err, new(*evtlog.ConfigError)) {
		t.Errorf("Append returned %v, want an error about the durability", err)
	}
}

// An archive that was restored from a bucket has no settings, so a reader recovers the stream without
// knowing the idempotency window.
func TestFirstWriterRestoresTheKeysThatAReaderSkipped(t *testing.T) {
	t.Parallel()
	server, original := deployment(t)
	restored := evtlogtest.NewArchive()
	var first evtlog.ID
	for r, err := range original.Read(t.Context(), payments, archive.Range{}) {
		check(t, err)
		first, err = restored.Append(t.Context(), payments, evtlog.ID{}, []evtlog.Record{r})
		check(t, err)
	}
	server.Do("FLUSHALL")
	start(t, server.URL(), runtime.StreamConfig{Archive: restored, ReadOnly: true}).expectLog(first)
	writer := start(t, server.URL(), runtime.StreamConfig{Archive: restored, Durability: runtime.Commit})
	writer.pay("first")
	writer.expectLog(first)
}

func TestReaderDoesNotAttachItsArchiveToAnUnarchivedStream(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	start(t, server.URL(), runtime.StreamConfig{}).pay("unarchived")
	_, other := deployment(t)
	before := contents(server)
	_, err := start(t, server.URL(), runtime.StreamConfig{Archive: other, ReadOnly: true}).Last(wait.Context(t))
	if after := contents(server); after != before || !recovery.IsMismatch(err) {
		t.Errorf("Last returned %v, and changed Redis from %s to %s", err, before, after)
	}
}

// After a flush, the stream was continued with an empty archive by mistake.
func TestReconcileJoinsAForkedStream(t *testing.T) {
	t.Parallel()
	server, right := deployment(t)
	server.Do("FLUSHALL")
	mistake := start(t, server.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit})
	second := mistake.pay("second")
	mistake.stop()
	check(t, start(t, server.URL(), runtime.StreamConfig{Archive: right, ReadOnly: true}).Admin().Reconcile(wait.Context(t)))
	p := start(t, server.URL(), runtime.StreamConfig{Archive: right, Durability: runtime.Commit})
	first := p.pay("first")
	p.consume()
	p.expectLog(first, second)
	p.expectHandled(first, second)
}

func TestReconcileWithAnEmptyArchiveKeepsCommit(t *testing.T) {
	t.Parallel()
	server, _ := deployment(t)
	p := start(t, server.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), ReadOnly: true})
	check(t, p.Admin().Reconcile(wait.Context(t)))
	_, err := p.Last(wait.Context(t))
	check(t, err)
	server.Do("FLUSHALL")
	err = startRuntime(t, runtime.Redis{URL: server.URL()}).open(runtime.StreamConfig{Archive: p.Admin().Archive(), Durability: runtime.Batch(10_000)})
	if !errors.As(err, new(*recovery.SettingsError)) {
		t.Errorf("Open without Commit returned %v, want an error about the settings", err)
	}
}

func TestOldSnapshotDoesNotReviveADeletedStream(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Persistence)
	server, store := deployment(t)
	server.Do("SAVE")
	check(t, start(t, server.URL(), runtime.StreamConfig{Archive: store, ReadOnly: true}).Delete(wait.Context(t)))
	server.Kill()
	server.Restart()
	p := start(t, server.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Commit})
	p.consume()
	p.expectHandled(p.pay("second"))
}
