package entity_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestALoadFromTheBucketIsNotRepeated(t *testing.T) {
	t.Parallel()
	srv, local, bucket := redistest.Start(t), evtlogtest.NewArchive(), t.TempDir()
	start := func() (*process, *history.Archive) { // each process has its own cache of the bucket
		store, err := history.New(local, history.Config{Bucket: bucket, Local: time.Nanosecond})
		check(t, err)
		return startProcess(t, srv.URL(), commitTo(store), config{MaxActive: 1}), store
	}
	p, store := start()
	other, _ := start()
	keys := []string{"ada", "bob"}
	for _, key := range keys {
		p.fill(key, 3)
	}
	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	last := evtlogtest.Records(t, p.stream)[5].ID
	wait.For(t, "the records to leave the archive", func() bool {
		check(t, store.Upload(wait.Context(t), streamName))
		floor, err := store.Floor(t.Context(), streamName)
		return err == nil && floor.Dropped == last
	})
	for _, key := range keys {
		p.wantRebuild(key, 3, 3)
	}

	srv.Do("XTRIM", "emq:{bank}:stream:accounts", "MAXLEN", "0")
	check(t, os.RemoveAll(bucket))
	other.wantRebuild("bob", 3, 0)
	other.do("ada", deposit(1))
	other.wantRebuild("ada", 4, 1)

	other.fill("new", 3)
	other.wantRebuild("new", 3, 3)
	if hasSnapshot(srv, "new") {
		t.Error("a cheap load has saved a snapshot")
	}
}

func TestANewVersionRemovesTheOldSnapshotsOfADirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	rt, err := embedded.Start(wait.Context(t), dir, quietConfig())
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	for _, version := range []string{"1", `"2" <ü>`} {
		p := startEntities(t, rt, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), config{Version: version, MaxActive: 1})
		p.fill(version, snapshotEvery)
		wait.For(t, "a single snapshot", func() bool {
			files, _ := filepath.Glob(filepath.Join(dir, "snapshots", "*", "*"))
			return len(files) == 1
		})
		p.wantRebuild(version, snapshotEvery, 0)
		check(t, p.stream.Close(wait.Context(t)))
	}
}

func TestAStateThatAllowsNoSnapshotIsLoggedOnce(t *testing.T) {
	t.Parallel()
	type hidden struct{ Inner [1]struct{ events int } }
	var logged strings.Builder
	rt := evtlogtest.Start(t, runtime.Config{Logger: slog.New(slog.NewTextHandler(&logged, nil))})
	all := evtlogtest.Entities(t, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), entity.Config[hidden, int]{
		Apply: func(h *hidden, _ int) { h.Inner[0].events++ }, MaxActive: 1,
	})
	for _, key := range []string{"ada", "ada", "bob", "bob"} {
		check(t, second(all.Do(wait.Context(t), key, func(hidden) ([]int, error) { return make([]int, snapshotEvery/2), nil })))
	}
	if state, _, err := all.State(wait.Context(t), "ada"); err != nil || state.Inner[0].events != snapshotEvery {
		t.Errorf("the state is %+v, %v", state, err)
	}
	check(t, rt.Stop(wait.Context(t)))
	if n := strings.Count(logged.String(), "hidden.Inner.events"); n != 1 {
		t.Errorf("the reason was logged %d times", n)
	}
}
