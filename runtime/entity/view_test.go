package entity_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// totalDeposits returns a view of the sum of all deposits.
func (p *process) totalDeposits() *entity.View[int] {
	return entity.NewView(p.Entities, func(sum *int, _ string, e event) { *sum += e.(deposited).Amount })
}

func wantView(t *testing.T, view *entity.View[int], want int) {
	t.Helper()
	var got int
	check(t, view.Read(wait.Context(t), func(value int) { got = value }))
	if got != want {
		t.Fatalf("the view shows %d, want %d", got, want)
	}
}

func TestViewIncludesTheCommandsOfEveryProcessOnce(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]runtime.Durability{"Batch": runtime.Batch(10_000), "Commit": runtime.Commit} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, a, b := twoProcesses(t, runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: durability}, config{})
			applied := 0
			counts := entity.NewView(a.Entities, func(counts *[3]int, key string, _ event) {
				counts[key[0]-'0']++
				applied++
			})
			_, err := b.stream.Append(runtime.ForceAppend(t.Context()), evtlog.F("note", "a record without a key"))
			check(t, err)
			var callers sync.WaitGroup
			for i, key := range []string{"0", "1", "2"} {
				callers.Go(func() {
					for n := 1; n <= 3; n++ {
						b.do(key, deposit(1))
						check(t, counts.Read(wait.Context(t), func(counts [3]int) {
							if counts[i] != n {
								t.Errorf("the view shows %d events after %d commands", counts[i], n)
							}
						}))
					}
				})
			}
			callers.Wait()
			if applied != 9 {
				t.Errorf("apply was called %d times for 9 events", applied)
			}
		})
	}
}

func TestViewForgetsAnErasedKey(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Batch(10_000)}, config{})
	total := p.totalDeposits()
	p.do("bob", deposit(1))
	p.do("ada", deposit(10))
	p.do("eve", deposit(100))
	wantView(t, total, 111)
	p.erase("ada")
	wantView(t, total, 101)
	p.erase("eve")
	wantView(t, total, 1)
	p.do("bob", deposit(1))
	wantView(t, total, 2)
}

func TestViewForgetsOldRecords(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{Retention: evtlog.Keep{For: 10 * day, Exact: true}}, config{})
	total := p.totalDeposits()
	wantView(t, total, 0)
	p.do("ada", deposit(1))
	evtlogtest.Age(t, p.rt, 6*day)
	p.do("bob", deposit(10))
	wantView(t, total, 11)
	evtlogtest.Age(t, p.rt, 6*day)
	wantView(t, total, 10)
	evtlogtest.Age(t, p.rt, 6*day)
	wantView(t, total, 0)
}

func TestViewForgetsRecordsThatRedisLost(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{}, config{})
	early, late := p.totalDeposits(), p.totalDeposits()
	p.do("ada", deposit(1))
	wantView(t, early, 1)
	wantView(t, late, 1)
	srv.Do("FLUSHALL")
	wantView(t, early, 0)
	p.do("bob", deposit(10))
	wantView(t, late, 10)
}

// The plain append survives the recovery, so the view's last record does not reveal the undone events.
func TestViewForgetsUndoneEvents(t *testing.T) {
	t.Parallel()
	store := &heldArchive{Archive: evtlogtest.NewArchive()}
	p := startProcess(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)}, config{})
	total := p.totalDeposits()
	first := p.appendPlain("ada")
	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	_, release := store.hold(t)
	p.do("ada", emit(deposited{100}, deposited{100}))
	last := p.appendPlain("bob")
	wantView(t, total, 202)
	archiveLate(t, store.Archive, first)
	release()
	check(t, p.stream.WaitArchived(wait.Context(t), last))
	wantView(t, total, 12)
}

func TestCommitViewHidesUnarchivedEvents(t *testing.T) {
	t.Parallel()
	store := &heldArchive{Archive: evtlogtest.NewArchive()}
	p := onTestClock(t, runtime.StreamConfig{Archive: store, Durability: runtime.Commit}, config{})
	total := p.totalDeposits()
	p.do("ada", deposit(1))
	held, release := store.hold(t)
	result := p.start(t.Context(), "ada", deposit(10))
	wait.Receive(t, "the archiver", held)
	wantView(t, total, 1)
	release()
	check(t, wait.Receive(t, "the command", result))
	wantView(t, total, 11)
}

func TestViewFailsWhileItsRecordsAreUnreachable(t *testing.T) {
	t.Parallel()
	store, errDown := archivetest.NewMemory(), errors.New("the archive is down")
	p := onTestClock(t, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)}, config{})
	total := p.totalDeposits()
	p.fill("ada", 300)
	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	store.SetHook(func(context.Context, archivetest.Step) error { return errDown })
	err := total.Read(wait.Context(t), func(sum int) { t.Errorf("the view shows %d", sum) })
	store.SetHook(nil)
	wantError(t, err, errDown)
	wantView(t, total, 300)
}

func TestViewIsRebuiltAfterAPanic(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{}, config{})
	var once sync.Once
	count := entity.NewView(p.Entities, func(n *int, _ string, _ event) {
		*n++
		once.Do(func() { panic("a test") })
	})
	wantView(t, count, 0)
	p.do("ada", deposit(1))
	func() {
		defer func() { _ = recover() }()
		t.Errorf("Read returned %v", count.Read(t.Context(), func(int) {}))
	}()
	wantView(t, count, 1)
}

func TestWaitingForALockedViewEndsWithTheContext(t *testing.T) {
	t.Parallel()
	total := onTestClock(t, runtime.StreamConfig{}, config{}).totalDeposits()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	check(t, total.Read(ctx, func(int) {
		cancel()
		wantError(t, total.Read(ctx, func(int) {}), context.Canceled)
	}))
}
