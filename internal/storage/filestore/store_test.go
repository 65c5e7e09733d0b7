package filestore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	goruntime "runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestConformance(t *testing.T) {
	t.Parallel()
	store := open(t)
	archivetest.Conformance(t, func(*testing.T) archive.Archive { return store })
}

// With the smallest ring, the records are divided between bbolt and the tail, and checkpoints overlap the reads.
func TestConformanceWithFrequentCheckpoints(t *testing.T) {
	t.Parallel()
	store := open(t)
	store.wal.pages = minRingPages
	archivetest.Conformance(t, func(*testing.T) archive.Archive { return store })
}

func TestRecordsSurviveReopen(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "archive.db")
	for round := range 5 {
		store, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		appendTo(t, store, feed, round*100+1, (round+1)*100)
		appendTo(t, store, other, round+1, round+1)
		wantRecords(t, store, feed, (round+1)*100)
		streams, err := store.Streams()
		want := []archive.Stream{
			{Name: feed, Records: uint64(round+1) * 100, Watermark: id((round + 1) * 100)},
			{Name: other, Records: uint64(round + 1), Watermark: id(round + 1)},
		}
		if err != nil || !reflect.DeepEqual(streams, want) {
			t.Errorf("streams %v, %v; want %v", streams, err, want)
		}
		if rep := verify(t, store); rep.Records != uint64(round+1)*101 || rep.Blocks != uint64(round+1)*2 {
			t.Errorf("verified %+v", rep)
		}
		if err := store.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestConcurrentAppendsShareACommit(t *testing.T) {
	t.Parallel()
	logged, direct := open(t), withoutWAL(open(t))
	wantOneCommit(t, logged, &logged.wal.commits)
	wantOneCommit(t, direct, &direct.boltCommits)
}

func wantOneCommit[R any](t *testing.T, store *Store, q *groupCommit[R]) {
	commits, commit := 0, q.commit
	q.commit = func(requests []R) error {
		commits++
		return commit(requests)
	}
	q.commitMu.Lock() // block the writer until all appends are queued
	var wg sync.WaitGroup
	for i := range 100 {
		wg.Go(func() {
			if _, err := store.Append(t.Context(), crashStream(i), id(0), archivetest.Records(1, 3)); err != nil {
				t.Error(err)
			}
		})
	}
	waitForRequests(q, 100)
	q.commitMu.Unlock()
	wg.Wait()
	if commits != 1 {
		t.Errorf("100 appends took %d commits", commits)
	}
}

func waitForRequests[R any](q *groupCommit[R], n int) {
	for waiting := 0; waiting < n; goruntime.Gosched() {
		q.mu.Lock()
		if q.open != nil {
			waiting = len(q.open.requests)
		}
		q.mu.Unlock()
	}
}

// withoutWAL makes every append go directly to bbolt, as on a disk that is too small for a log.
func withoutWAL(store *Store) *Store {
	store.wal.pages = 0
	return store
}

func TestRejectedAppendLeavesNoEntry(t *testing.T) {
	t.Parallel()
	store := open(t)
	appendTo(t, store, feed, 1, 10)
	_, err := store.Append(t.Context(), feed, id(5), archivetest.Records(11, 12))
	wantError(t, "append", err, archive.ErrConflict)
	if rep := verify(t, store); rep.Entries != 1 || store.State().Sequence != store.Last() {
		t.Errorf("%+v of a log that ends at %d", rep, store.Last())
	}
}

func TestClosedStoreReturnsErrStopped(t *testing.T) {
	t.Parallel()
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	appendTo(t, store, feed, 1, 10)
	waiting := make(chan error, 1)
	go func() {
		for _, err := range store.Read(context.Background(), feed, archive.Range{AtLeast: id(11)}) {
			waiting <- err
		}
	}()
	if err := errors.Join(store.Close(), store.Close()); err != nil {
		t.Fatal(err)
	}
	_, appendErr := store.Append(t.Context(), feed, id(10), archivetest.Records(11, 12))
	_, watermarkErr := store.Watermark(t.Context(), feed)
	wantError(t, "append", appendErr, evtlog.ErrStopped)
	wantError(t, "watermark", watermarkErr, evtlog.ErrStopped)
	wantError(t, "read", checkRecords(store, feed, 10), evtlog.ErrStopped)
	wantError(t, "read that waits", <-waiting, evtlog.ErrStopped)
}

func TestOpenRejectsUnusableFilesWithoutChangingThem(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	locked := filepath.Join(dir, "locked.db")
	openAt(t, locked)
	foreign := filepath.Join(dir, "foreign.db")
	db, err := bbolt.Open(foreign, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	empty, text := filepath.Join(dir, "empty.db"), filepath.Join(dir, "text.db")
	if err := errors.Join(os.WriteFile(empty, nil, 0o600), os.WriteFile(text, make([]byte, 64<<10), 0o600)); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]error{
		locked: archive.ErrLocked, foreign: ErrFormat, empty: archive.ErrCorrupt, text: archive.ErrCorrupt,
		filepath.Join(dir, "missing", "a.db"): os.ErrNotExist,
	} {
		before, _ := os.ReadFile(path)
		_, err := Open(path)
		wantError(t, path, err, want)
		if after, _ := os.ReadFile(path); path != locked && string(after) != string(before) {
			t.Errorf("%s was changed", path)
		}
	}
}

func TestRaftMemberFileRejectsDirectAppends(t *testing.T) {
	t.Parallel()
	store := open(t)
	appendTo(t, store, feed, 1, 10)
	if err := store.SetIdentity("cluster-1", "a-1"); err != nil {
		t.Fatal(err)
	}
	_, err := store.Append(t.Context(), feed, id(10), archivetest.Records(11, 12))
	wantError(t, "append", err, ErrMember)
	wantRecords(t, store, feed, 10)
}

const (
	feed  evtlog.StreamName = "cm/feed"
	other evtlog.StreamName = "cm/other"
)

// TestMain runs one of children if startChild started this process. Otherwise it runs the tests and
// checks for leaked goroutines.
func TestMain(m *testing.M) {
	if role := os.Getenv("EVTLOG_FILESTORE_CHILD"); role != "" {
		if err := children[role](os.Getenv("EVTLOG_FILESTORE_PATH")); err != nil {
			fmt.Println("child:", err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// openAt opens a Store and closes it at the end of the test.
func openAt(t testing.TB, path string) *Store {
	t.Helper()
	store, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return store
}

// open creates a Store that must pass Verify at the end of the test.
func open(t testing.TB) *Store {
	t.Helper()
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	t.Cleanup(func() { verify(t, store) })
	return store
}

func verify(t testing.TB, store *Store) archive.Report {
	t.Helper()
	rep, err := store.Verify(context.Background())
	if err != nil {
		t.Errorf("verify: %v", err)
	}
	return rep
}

// id returns the ID of record n, the zero ID for 0.
func id(n int) evtid.ID {
	if n == 0 {
		return evtid.ID{}
	}
	return archivetest.ID(n)
}

// appendTo appends the records numbered from..to.
func appendTo(t testing.TB, store *Store, stream evtlog.StreamName, from, to int) {
	t.Helper()
	w, err := store.Append(t.Context(), stream, id(from-1), archivetest.Records(from, to))
	if err != nil || w != id(to) {
		t.Fatalf("append %d..%d: %v %v", from, to, w, err)
	}
}

// read returns the records of a range.
func read(store *Store, stream evtlog.StreamName, r archive.Range) (records []evtlog.Record, err error) {
	for rec, err := range store.Read(context.Background(), stream, r) {
		if err != nil {
			return records, err
		}
		records = append(records, rec)
	}
	return records, nil
}

// checkRecords returns an error unless the stream has exactly the records 1..last.
func checkRecords(store *Store, stream evtlog.StreamName, last int) error {
	got, err := read(store, stream, archive.Range{})
	if err != nil {
		return err
	}
	if !sameRecords(got, archivetest.Records(1, last)) {
		return fmt.Errorf("%s has %d records, not exactly 1 to %d", stream, len(got), last)
	}
	return nil
}

func wantRecords(t testing.TB, store *Store, stream evtlog.StreamName, last int) {
	t.Helper()
	if err := checkRecords(store, stream, last); err != nil {
		t.Fatal(err)
	}
}

func wantError(t testing.TB, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: error %v; want %v", what, err, want)
	}
}

// children maps a role to the function that a child process runs. See startChild.
var children = map[string]func(path string) error{"append": appendForever}

func addChild(role string, run func(path string) error) bool {
	children[role] = run
	return true
}

func startChild(role, path string) *exec.Cmd {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "EVTLOG_FILESTORE_CHILD="+role, "EVTLOG_FILESTORE_PATH="+path)
	cmd.Stderr = os.Stderr
	return cmd
}

const crashStreams = 3

func crashStream(n int) evtlog.StreamName { return evtlog.StreamName("crash/s" + strconv.Itoa(n)) }

// appendForever appends to several streams concurrently, and prints "<stream> <record>" after each
// acknowledged append.
func appendForever(path string) error {
	store, err := Open(path)
	if err != nil {
		return err
	}
	fmt.Println("open")
	var out sync.Mutex
	errs := make(chan error)
	for i := range crashStreams {
		go func() {
			w, err := store.Watermark(context.Background(), crashStream(i))
			for at := number(w.UnixMilli(), w.IsZero()); err == nil; {
				next := at + 1 + (at+i)%50
				_, err = store.Append(context.Background(), crashStream(i), id(at), archivetest.Records(at+1, next))
				if err == nil {
					out.Lock()
					fmt.Println(i, next)
					out.Unlock()
				}
				at = next
			}
			errs <- err
		}()
	}
	return <-errs
}

// number is the inverse of id.
func number(millis int64, zero bool) int {
	if zero {
		return 0
	}
	return int(millis - id(1).UnixMilli() + 1)
}

// The environment variable EVTLOG_KILLS sets how often the writer is killed.
func TestAcknowledgedAppendsSurviveKill(t *testing.T) {
	t.Parallel()
	kills := 10
	if s := os.Getenv("EVTLOG_KILLS"); s != "" {
		kills, _ = strconv.Atoi(s)
	}
	path := filepath.Join(t.TempDir(), "archive.db")
	acked := make([]int, crashStreams)
	total := 0
	for round := range kills {
		cmd := startChild("append", path)
		stdout, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		var kill *time.Timer
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			// A slow disk may acknowledge nothing in that time, so the last round waits for an append.
			if kill == nil && (round < kills-1 || lines.Text() != "open") {
				kill = time.AfterFunc(rand.N(60*time.Millisecond), func() { _ = cmd.Process.Kill() })
			}
			var stream, n int
			if _, err := fmt.Sscan(lines.Text(), &stream, &n); err == nil {
				acked[stream] = n
				total++
			} else if lines.Text() != "open" {
				t.Errorf("round %d: %s", round, lines.Text())
			}
		}
		_ = cmd.Wait()
		store, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		for i, n := range acked {
			w, err := store.Watermark(t.Context(), crashStream(i))
			last := number(w.UnixMilli(), w.IsZero())
			if err != nil || last < n {
				t.Fatalf("round %d: stream %d was acknowledged up to %d, has %d: %v", round, i, n, last, err)
			}
			wantRecords(t, store, crashStream(i), last)
		}
		verify(t, store)
		if err := store.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if total == 0 {
		t.Error("nothing was acknowledged before any of the kills")
	}
	t.Logf("%d appends were acknowledged before %d kills", total, kills)
}
