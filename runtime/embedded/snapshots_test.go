package embedded_test

import (
	"context"
	"errors"
	"iter"
	"log"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// watchedArchive counts the records that are read, and lets a test act during an erasure.
type watchedArchive struct {
	*history.Archive
	read        atomic.Int64
	beforeErase atomic.Pointer[func() error]
}

func (a *watchedArchive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		for record, err := range a.Archive.Read(ctx, stream, r) {
			a.read.Add(1)
			if !yield(record, err) {
				return
			}
		}
	}
}

func (a *watchedArchive) Erase(ctx context.Context, name evtlog.StreamName, through evtlog.ID, keys ...string) (int, error) {
	if before := a.beforeErase.Load(); before != nil && name == stream {
		if err := (*before)(); err != nil {
			return 0, err
		}
	}
	return a.Archive.Erase(ctx, name, through, keys...)
}

// counters is a program whose entities add up their events.
type counters struct {
	rt       *runtime.Runtime
	stream   *runtime.Stream
	archive  *watchedArchive
	entities *entity.Entities[int, int]
	applied  atomic.Int64
}

func (c *counters) startEntities(ctx context.Context) (err error) {
	c.entities, err = entity.Start(ctx, c.stream, entity.Config[int, int]{Version: "1", Apply: func(sum *int, n int) {
		c.applied.Add(1)
		*sum += n
	}})
	return err
}

func startCounters(t *testing.T, dir string) *counters {
	t.Helper()
	d, rt := startDirectory(t, dir, datadir.Serve)
	c := &counters{rt: rt, archive: &watchedArchive{Archive: d.Archive()}}
	var err error
	// A start reads the records of the idempotency window, whether or not the stream has entities.
	c.stream, err = rt.Open(wait.Context(t), runtime.StreamConfig{Name: stream, Archive: c.archive, IdempotencyWindow: time.Millisecond})
	check(t, err)
	check(t, c.startEntities(wait.Context(t)))
	return c
}

func startDirectory(t *testing.T, dir string, purpose datadir.Purpose) (*datadir.Directory, *runtime.Runtime) {
	t.Helper()
	d, err := datadir.Open(wait.Context(t), datadir.Dir(dir), datadir.Options{Purpose: purpose})
	check(t, err)
	rt, err := d.Start(wait.Context(t), runtime.Config{Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return d, rt
}

// count appends n events to the key "ada".
func (c *counters) count(ctx context.Context, n int) error {
	for events := range slices.Chunk(slices.Repeat([]int{1}, n), 500) {
		if _, err := c.entities.Do(ctx, "ada", func(int) ([]int, error) { return events, nil }); err != nil {
			return err
		}
	}
	return nil
}

func (c *counters) wantState(t *testing.T, want int, wantReplayed int64) {
	t.Helper()
	c.applied.Store(0)
	got, _, err := c.entities.State(wait.Context(t), "ada")
	check(t, err)
	if replayed := c.applied.Load(); got != want || replayed != wantReplayed {
		t.Fatalf("the state is %d after replaying %d events, want %d after %d", got, replayed, want, wantReplayed)
	}
}

func snapshotFiles(t *testing.T, dir string) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", "*"))
	check(t, err)
	return files
}

func wantSnapshots(t *testing.T, dir string, want int) {
	t.Helper()
	if files := snapshotFiles(t, dir); len(files) != want {
		t.Fatalf("the snapshot files are %v, want %d", files, want)
	}
}

// dirWithSnapshot returns an unused data directory with 1,000 events and a snapshot of the entity
// "ada".
func dirWithSnapshot(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	c := startCounters(t, dir)
	check(t, c.count(wait.Context(t), 1000))
	check(t, c.rt.Stop(wait.Context(t)))
	wantSnapshots(t, dir, 1)
	return dir
}

// dirWithEvents writes n events of "ada" directly to the archive, which is much faster than appending them.
func dirWithEvents(t *testing.T, n int) string {
	t.Helper()
	dir := t.TempDir()
	d, rt := startDirectory(t, dir, datadir.Serve)
	id, err := evtid.Before(time.Now().Add(-time.Minute))
	check(t, err)
	records := make([]evtlog.Record, n)
	for i := range records {
		id = id.Next()
		records[i] = evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("seq", strconv.Itoa(i+1)), evtlog.F("data", "1")}}
	}
	_, err = d.Archive().Append(wait.Context(t), stream, evtid.ID{}, records)
	check(t, err)
	check(t, rt.Stop(wait.Context(t)))
	return dir
}

func TestRestartReplaysOnlyTheEventsAfterTheSnapshot(t *testing.T) {
	t.Parallel()
	dir := dirWithEvents(t, 100_000)
	c := startCounters(t, dir)
	c.wantState(t, 100_000, 100_000)
	check(t, c.count(wait.Context(t), 999))
	check(t, c.rt.Stop(wait.Context(t)))

	c = startCounters(t, dir)
	c.wantState(t, 100_999, 999)
	if read := c.archive.read.Load(); read > 1100 {
		t.Errorf("%d records were read from the archive, want about 1,000", read)
	}
}

// countAndCrash runs in a child process. It kills the process after a snapshot, before the
// batch would normally be archived.
func countAndCrash(dir string) {
	must := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx := context.Background()
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	must(err)
	var c counters
	c.stream, err = rt.Open(ctx, runtime.StreamConfig{Name: stream, Durability: runtime.Batch(5000)})
	must(err)
	must(c.startEntities(ctx))
	must(c.count(ctx, 1000))
	self, err := os.FindProcess(os.Getpid())
	must(err)
	must(self.Kill())
	select {}
}

func TestSnapshotAndItsRecordsSurviveKill(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	out, err := exec.CommandContext(wait.Context(t), os.Args[0], "count", dir).CombinedOutput()
	t.Logf("the program ended with %v: %s", err, out)
	startCounters(t, dir).wantState(t, 1000, 0)
}

func TestDamagedSnapshotIsRebuiltAndReplaced(t *testing.T) {
	t.Parallel()
	dir := dirWithSnapshot(t)
	path := snapshotFiles(t, dir)[0]
	content, err := os.ReadFile(path)
	check(t, err)
	check(t, os.WriteFile(path, []byte(strings.Replace(string(content), `"state":1000`, `"state":9000`, 1)), 0o600))
	for _, replayed := range []int64{1000, 0} {
		c := startCounters(t, dir)
		c.wantState(t, 1000, replayed)
		check(t, c.rt.Stop(wait.Context(t)))
	}
}

func TestUnwritableSnapshotFolderCostsOnlyARebuild(t *testing.T) {
	t.Parallel()
	dir := dirWithSnapshot(t)
	check(t, os.RemoveAll(datadir.Dir(dir).Snapshots()))
	check(t, os.WriteFile(datadir.Dir(dir).Snapshots(), nil, 0o600)) // unlike permissions, this also stops root
	c := startCounters(t, dir)
	c.wantState(t, 1000, 1000)
	_, err := c.stream.Erase(wait.Context(t), "ada")
	check(t, err)
	check(t, c.stream.Delete(wait.Context(t)))
}

func TestSnapshotThatIsAheadOfTheArchiveIsIgnored(t *testing.T) {
	t.Parallel()
	dir, older := dirWithSnapshot(t), t.TempDir()
	check(t, os.CopyFS(older, os.DirFS(dir)))
	check(t, startCounters(t, dir).count(wait.Context(t), 1000))
	check(t, os.Rename(snapshotFiles(t, dir)[0], snapshotFiles(t, older)[0]))
	startCounters(t, older).wantState(t, 1000, 1000)
}

// A crash at any point of an erasure must not leave a snapshot whose records are erased.
func TestNoSnapshotExistsWhileItsRecordsAreErased(t *testing.T) {
	t.Parallel()
	dir := dirWithSnapshot(t)
	c := startCounters(t, dir)
	interrupted := errors.New("interrupted")
	c.archive.beforeErase.Store(new(func() error {
		if err := c.count(wait.Context(t), 1000); !errors.Is(err, evtlog.ErrUnavailable) {
			t.Errorf("a command during the erasure returned %v", err)
		}
		return interrupted
	}))
	if _, err := c.stream.Erase(wait.Context(t), "ada"); !errors.Is(err, interrupted) {
		t.Fatalf("the erasure returned %v, want %v", err, interrupted)
	}
	wantSnapshots(t, dir, 0)

	c.archive.beforeErase.Store(nil)
	_, err := c.stream.Erase(wait.Context(t), "ada")
	check(t, err)
	c.wantState(t, 0, 0)
	check(t, c.count(wait.Context(t), 1000))
	wantSnapshots(t, dir, 1)
}

func TestOnlyARestoreRemovesSnapshotsAtTheStart(t *testing.T) {
	t.Parallel()
	dir := dirWithSnapshot(t)
	for _, purpose := range []datadir.Purpose{datadir.Read, datadir.DryRestore, datadir.Command, datadir.Serve, datadir.Restore} {
		wantSnapshots(t, dir, 1)
		_, rt := startDirectory(t, dir, purpose)
		check(t, rt.Stop(wait.Context(t)))
	}
	wantSnapshots(t, dir, 0)
}

func TestSnapshotsMoveToTheUsersRedis(t *testing.T) {
	t.Parallel()
	dir, redis := dirWithSnapshot(t), redistest.Start(t)
	for _, replayed := range []int64{1000, 0} {
		var c counters
		c.rt, c.stream = startWith(t, dir, config(t, redis.URL()), runtime.StreamConfig{Name: stream, Durability: runtime.Commit, IdempotencyWindow: time.Millisecond})
		// Redis accepts a snapshot only if the stream exists, and the archiver's first cycle creates it.
		check(t, c.stream.ArchiveAndTrim(wait.Context(t)))
		check(t, c.startEntities(wait.Context(t)))
		c.wantState(t, 1000, replayed)
		check(t, c.rt.Stop(wait.Context(t)))
		wantSnapshots(t, dir, 0)
	}
}
