package filestore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
)

// The test records the system calls of a workload. It then cuts the power before each call, by opening the
// files that a diskModel says could remain. They must contain everything that had been acknowledged or read.
// From some of these crashes, it runs a second workload and cuts the power again before each of its calls.
func TestPowerCutLosesNothing(t *testing.T) {
	t.Parallel()
	runChild(t, "power-cuts")
}

// This test runs the second workload after a crash at every sync.
func TestLongSecondPowerCutLosesNothing(t *testing.T) {
	long.Test(t)
	t.Parallel()
	runChild(t, "all-power-cuts")
}

var (
	_ = addChild("power-cuts", func(path string) error { return cutPower(path, false) })
	_ = addChild("all-power-cuts", func(path string) error { return cutPower(path, true) })
)

func runChild(t *testing.T, role string) {
	t.Helper()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	out, err := startChild(role, filepath.Join(dir, "archive.db")).Output()
	t.Logf("%s", out)
	must(t, err)
}

// promises holds, for each stream, the highest watermark and floor that a caller has received.
type promises [2]struct{ watermark, deleted evtid.ID }

// A crashPoint is the moment before a call takes effect.
type crashPoint struct {
	call     diskCall
	disk     diskModel
	promised promises
}

type powerCutTest struct {
	calls *interceptor
	paths [2]string
	cuts  []powerCut
	// recovered caches the results of reopen, by a hash of the files.
	recovered map[uint64]promises
	seed      maphash.Seed
}

func cutPower(path string, exhaustive bool) (err error) {
	t := &powerCutTest{
		paths: [2]string{path, WALPath(path)}, cuts: powerCuts(rand.New(rand.NewPCG(1, 2))),
		recovered: map[uint64]promises{}, seed: maphash.MakeSeed(),
	}
	t.calls, err = intercept()
	if err != nil {
		return err
	}
	if err := create(path); err != nil {
		return err
	}
	empty, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	points, err := t.explore(diskModel{{current: fileModel{exists: true, synced: empty}}}, promises{}, (*workload).wrapRing)
	if err != nil {
		return err
	}
	syncs := slices.DeleteFunc(slices.Clone(points), func(p crashPoint) bool { return p.call.kind != callSync })
	if !exhaustive {
		syncs = t.sample(syncs)
	}
	for _, p := range syncs {
		killed, torn := p.disk, p.disk.after(t.cuts[2]) // a killed process leaves its writes pending
		for _, disk := range []diskModel{killed, torn} {
			if _, err := t.explore(disk, p.promised, (*workload).appendOnce); err != nil {
				return fmt.Errorf("after a first crash during a sync of %s: %w", p.call.path, err)
			}
		}
	}
	fmt.Printf("%d crash points, %d with second crashes, %d different disks", len(points), len(syncs), len(t.recovered))
	return nil
}

// sample returns the sync of a frame and the sync that completes a checkpoint, from the middle of a workload.
func (t *powerCutTest) sample(syncs []crashPoint) []crashPoint {
	syncs = syncs[len(syncs)/4:]
	frame := slices.IndexFunc(syncs, func(p crashPoint) bool { return p.call.path == t.paths[1] })
	meta := slices.IndexFunc(syncs, func(p crashPoint) bool {
		pending := p.disk[0].current.pending
		return len(pending) > 0 && pending[0].offset < 2*os.Getpagesize()
	})
	return []crashPoint{syncs[frame], syncs[meta]}
}

const powerCutFailure = "power cut before call"

// explore runs a workload on a disk, and checks each of its crash points.
func (t *powerCutTest) explore(disk diskModel, promised promises, run func(*workload) error) ([]crashPoint, error) {
	points, err := t.record(disk, &workload{promised: promised}, run)
	if err != nil {
		return nil, err
	}
	for n, p := range points {
		for _, cut := range t.cuts {
			if err := t.check(p.disk.after(cut), p.promised); err != nil {
				return nil, fmt.Errorf("%s %d (%s %s) with %s: %w", powerCutFailure, n, p.call.kind, p.call.path, cut.name, err)
			}
		}
	}
	return points, nil
}

func (t *powerCutTest) record(disk diskModel, w *workload, run func(*workload) error) (points []crashPoint, _ error) {
	if err := disk.save(t.paths); err != nil {
		return nil, err
	}
	t.calls.setHook(func(c diskCall) unix.Errno {
		if c.kind == callSync {
			w.readDuringSync()
		}
		points = append(points, crashPoint{c, disk, w.promises()})
		disk.apply(t.paths, c)
		return 0
	})
	store, err := Open(t.paths[0])
	if err != nil {
		return nil, err
	}
	store.wal.pages = minRingPages
	w.store.Store(store)
	err = errors.Join(run(w), store.Close())
	t.calls.setHook(nil)
	if !disk.matches(t.paths) {
		return nil, errors.New("the files were changed by a call that is not intercepted")
	}
	return append(points, crashPoint{disk: disk, promised: w.promises()}), err
}

func (t *powerCutTest) check(disk diskModel, promised promises) (err error) {
	hash := maphash.Bytes(t.seed, disk[0].current.synced) + maphash.Bytes(t.seed, disk[1].current.synced)
	got, known := t.recovered[hash]
	if !known {
		got, err = t.reopen(disk)
		if err != nil {
			return err
		}
		t.recovered[hash] = got
	}
	for i, want := range promised {
		if got[i].watermark.Less(want.watermark) || got[i].deleted.Less(want.deleted) {
			return fmt.Errorf("stream %d has the records (%s, %s], but a caller saw (%s, %s]", i, got[i].deleted, got[i].watermark, want.deleted, want.watermark)
		}
	}
	return nil
}

// reopen returns the bounds of the streams on a disk, and checks all records within those bounds.
func (t *powerCutTest) reopen(disk diskModel) (found promises, _ error) {
	if err := disk.save(t.paths); err != nil {
		return found, err
	}
	store, err := OpenReadOnly(t.paths[0])
	if err != nil {
		return found, err
	}
	defer store.Close()
	for i := range found {
		s, err := store.bounds(crashStream(i))
		if err != nil {
			return found, err
		}
		found[i].watermark, found[i].deleted = s.Watermark, s.Floor.Deleted
		got, err := read(store, s.Name, archive.Range{Key: "k"})
		if err != nil {
			return found, err
		}
		if !sameRecords(got, crashRecords()[numberOf(s.Floor.Deleted):numberOf(s.Watermark)]) {
			return found, fmt.Errorf("%s has the wrong records", s.Name)
		}
	}
	_, err = store.Verify(context.Background())
	return found, err
}

func numberOf(id evtid.ID) int { return number(id.UnixMilli(), id.IsZero()) }

// crashRecords returns records for frames of one and of two pages. Record 20 is too large for the log.
var crashRecords = sync.OnceValue(func() (records []evtlog.Record) {
	for n := 1; n <= 30; n++ {
		size := []int{10, 700, 4500}[n%3]
		if n == 20 {
			size = 9000
		}
		r := archivetest.Noise("k", n, 8)
		r.Fields = append(r.Fields, evtlog.F("filler", strings.Repeat(string(rune('A'+n)), size)))
		records = append(records, r)
	}
	return records
})

// A workload uses a Store, and notes what the Store has promised.
type workload struct {
	store    atomic.Pointer[Store]
	mu       sync.Mutex
	promised promises
}

func (w *workload) note(stream int, watermark, deleted evtid.ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := &w.promised[stream]
	p.watermark, p.deleted = evtid.Later(p.watermark, watermark), evtid.Later(p.deleted, deleted)
}

func (w *workload) promises() promises {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.promised
}

// readDuringSync reads the newest records while a sync is held. A correct Store may make a reader wait for
// that sync, so the sync is held only briefly. A reader that is late cannot make the test fail.
func (w *workload) readDuringSync() {
	store := w.store.Load()
	if store == nil {
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range len(promises{}) {
			for r := range store.Read(context.Background(), crashStream(i), archive.Range{Reverse: true}) {
				w.note(i, r.ID, evtid.ID{})
				break
			}
		}
	}()
	select {
	case <-done:
	case <-time.After(10 * time.Millisecond):
	}
}

func (w *workload) append(stream, count int) error {
	ctx, store := context.Background(), w.store.Load()
	last, err := store.Watermark(ctx, crashStream(stream))
	for ; count > 0 && err == nil; count-- {
		w.note(stream, last, evtid.ID{})
		last, err = store.Append(ctx, crashStream(stream), last, crashRecords()[numberOf(last):][:1])
	}
	w.note(stream, last, evtid.ID{})
	return err
}

func (w *workload) drop(stream, through int) error {
	ctx, store := context.Background(), w.store.Load()
	if err := store.Drop(ctx, crashStream(stream), archive.Floor{Deleted: id(through)}); err != nil {
		return err
	}
	w.note(stream, evtid.ID{}, id(through))
	return store.CollectGarbage(ctx, endOfTime)
}

func (w *workload) appendOnce() error { return w.append(0, 1) }

// wrapRing first fills the ring, as if checkpoints were too slow. Two writers then run concurrently with
// background checkpoints, a large append, a drop and garbage collection. Finally, the log is replaced.
func (w *workload) wrapRing() error {
	store := w.store.Load()
	store.wal.checkpointDue.Store(true)
	if err := w.append(0, 15); err != nil {
		return err
	}
	second := make(chan error)
	go func() { second <- w.append(1, 19) }()
	if err := errors.Join(w.append(0, 4), store.Checkpoint(), w.append(0, 3), w.drop(0, 21), w.append(0, 2), <-second); err != nil {
		return err
	}
	if _, end := store.tail.cut(); end < 2*minRingPages {
		return fmt.Errorf("the workload wrote only %d pages to the ring", end)
	}
	return errors.Join(store.removeWAL(), w.append(0, 1))
}

// Each seeded bug replaces a text in a source file.
var seededBugs = []struct{ name, file, correct, wrong string }{
	{"a frame is not synced", "../wal/log.go", "l.buffer); err != nil {\n\t\treturn err\n\t}\n\treturn l.sync()", "l.buffer); err != nil {\nreturn err\n}\nreturn nil"},
	{"the directory is not synced", "../wal/syncdir.go", "d.Sync(), ", ""},
	{"a checkpoint is not synced", "store.go", "limitGrowth(store.db)", "store.db.NoSync = true"},
	{"a restart does not sync the checkpoint", "replay.go", "store.db.Sync()", "error(nil)"},
	{"a frame is overwritten before its checkpoint", "../wal/log.go", "end > l.released.Position+l.pages", "end > l.released.Position+l.pages+2"},
	{"a large append is read before its sync", "store.go", "store.waitForSync(seen)", "error(nil)"},
	{"a frame is read before its sync", "writeahead.go", "end, err := log.Append(entries)", "_, at := store.tail.cut()\nif at < 3 {\nstore.tail.add(appends, at)\nappends = nil\n}\nend, err := log.Append(entries)"},
}

func seed(t *testing.T, file, correct, wrong string) []byte {
	t.Helper()
	source, err := os.ReadFile(file)
	must(t, err)
	if n := bytes.Count(source, []byte(correct)); n != 1 {
		t.Fatalf("%s contains %q %d times; adapt the seeded bug", file, correct, n)
	}
	return bytes.Replace(source, []byte(correct), []byte(wrong), 1)
}

func TestSeededBugsFitTheSource(t *testing.T) {
	t.Parallel()
	for _, bug := range seededBugs {
		seed(t, bug.file, bug.correct, bug.wrong)
	}
}

func TestLongPowerCutFindsSeededBugs(t *testing.T) {
	long.Test(t)
	t.Parallel()
	for _, bug := range seededBugs {
		t.Run(bug.name, func(t *testing.T) {
			patched, overlay := filepath.Join(t.TempDir(), "patched.go"), filepath.Join(t.TempDir(), "overlay.json")
			must(t, os.WriteFile(patched, seed(t, bug.file, bug.correct, bug.wrong), 0o600))
			text, err := json.Marshal(map[string]any{"Replace": map[string]string{bug.file: patched}})
			must(t, err)
			must(t, os.WriteFile(overlay, text, 0o600))
			out, _ := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-overlay", overlay, "-run", "^TestPowerCutLosesNothing$").CombinedOutput()
			t.Logf("%s", out)
			if !bytes.Contains(out, []byte(powerCutFailure)) {
				t.Error("no power cut revealed the bug")
			}
		})
	}
}
