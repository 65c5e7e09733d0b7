package entity_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

const day = 24 * time.Hour

// onTestClock returns a process whose records can be aged.
func onTestClock(t *testing.T, stream runtime.StreamConfig, cfg config) *process {
	t.Helper()
	stream.Name = streamName
	rt := evtlogtest.Start(t, runtime.Config{})
	return startEntities(t, rt, evtlogtest.Open(t, rt, stream), cfg)
}

// evict removes the active entity from memory by using another key. It requires a MaxActive of 1.
func (p *process) evict() { p.wantBalance("unused", 0) }

// appendPlain appends a deposit without a sequence number, as a writer other than an entity would.
func (p *process) appendPlain(key string) evtlog.ID {
	p.t.Helper()
	fields, err := eventTypes.Marshal(deposited{1})
	check(p.t, err)
	id, err := p.stream.Key(key).Append(runtime.ForceAppend(wait.Context(p.t)), fields...)
	check(p.t, err)
	return id
}

func TestKeyWithMissingFirstRecordsReturnsErrGap(t *testing.T) {
	t.Parallel()
	for place, cfg := range map[string]config{"in memory": {}, "in the log": {MaxActive: 1}, "in a snapshot": {MaxActive: 1, Version: "1"}} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			p := onTestClock(t, runtime.StreamConfig{Retention: evtlog.Keep{For: 10 * day, Exact: true}}, cfg)
			p.do("cut", deposit(1))
			p.do("gone", deposit(1))
			p.appendPlain("plain")
			evtlogtest.Age(t, p.rt, 6*day)
			p.do("cut", deposit(1))
			p.appendPlain("plain")
			p.do("idle", deposit(7))
			if cfg.Version != "" {
				p.fill("cut", snapshotEvery)
			}
			p.wantBalance("plain", 2)
			p.evict()

			evtlogtest.Age(t, p.rt, 6*day)
			for _, key := range []string{"cut", "cut", "plain", "plain"} {
				_, err := p.Do(t.Context(), key, deposit(1))
				wantError(t, err, evtlog.ErrGap)
				wantError(t, p.stateError(key), evtlog.ErrGap)
				if !strings.Contains(err.Error(), "if the stream has a bucket") {
					t.Errorf("the error advises an erasure that may be impossible: %v", err)
				}
			}
			p.do("idle", withdraw(7))
			p.wantBalance("gone", 0)
			p.do("gone", deposit(3))
			p.evict()
			p.wantBalance("gone", 3)

			evtlogtest.Age(t, p.rt, 6*day)
			p.wantBalance("cut", 0)
		})
	}
}

func TestOtherWritersRecordsAreAppliedIfValid(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	p.appendPlain("ada")
	p.do("ada", deposit(1))
	p.appendPlain("ada")
	p.wantBalance("ada", 3)

	for key, fields := range map[string][]evtlog.Field{
		evtlog.ErrUnknownType.Error(): {evtlog.F("type", "renamed"), evtlog.F("data", "{}")},
		"panic: poison":               {evtlog.F("type", "poison"), evtlog.F("data", "{}")},
	} {
		p.do(key, deposit(1))
		_, err := p.stream.Key(key).Append(runtime.ForceAppend(t.Context()), fields...)
		check(t, err)
		for range 2 {
			if _, err := p.Do(t.Context(), key, deposit(1)); err == nil || strings.Count(err.Error(), key) != 2 || isUncertain(err) {
				t.Errorf("the error is %v", err)
			}
		}
	}
	p.do("ada", deposit(1))
}

func TestWithoutTypesARecordOfAnotherTypeIsAnError(t *testing.T) {
	t.Parallel()
	stream := startRuntime(t, redistest.Start(t).URL(), runtime.StreamConfig{}).Stream(streamName)
	sums, err := entity.Start(t.Context(), stream, entity.Config[int, deposited]{Apply: func(sum *int, e deposited) { *sum += e.Amount }})
	check(t, err)
	for key, c := range map[string]struct {
		fields   []evtlog.Field
		accepted bool
	}{
		"its own type":  {[]evtlog.Field{evtlog.F("data", `{"Amount":5}`)}, true},
		"a named type":  {[]evtlog.Field{evtlog.F("type", "withdrawn"), evtlog.F("data", `{"Amount":5}`)}, false},
		"other members": {[]evtlog.Field{evtlog.F("data", `{"Chat":"hello"}`)}, false},
	} {
		_, err := stream.Key(key).Append(runtime.ForceAppend(t.Context()), c.fields...)
		check(t, err)
		sum, _, err := sums.State(t.Context(), key)
		if (err == nil) != c.accepted || errors.As(err, new(*evtlog.DeadError)) {
			t.Errorf("%s gives %d, %v", key, sum, err)
		}
	}
}

func (p *process) erase(key string) {
	p.t.Helper()
	_, err := p.stream.Erase(wait.Context(p.t), key)
	check(p.t, err)
}

func TestAnErasedKeyIsNewInEveryProcess(t *testing.T) {
	t.Parallel()
	_, a, b := twoProcesses(t, runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Batch(10_000)}, config{})
	a.do("ada", deposit(5))
	b.wantBalance("ada", 5)
	b.do("bob", deposit(1))
	a.erase("ada")
	a.wantBalance("ada", 0)
	a.do("ada", deposit(1)) // this event reuses the sequence number of b's last event
	_, err := b.Do(t.Context(), "ada", withdraw(5))
	wantError(t, err, errNoFunds)
	b.wantBalance("ada", 1)
	a.wantBalance("bob", 1)
	if got := a.stateFromLog("ada"); got != (account{1, 1}) {
		t.Error(got)
	}
}

func TestStateIsRebuiltAfterRedisDataLoss(t *testing.T) {
	t.Parallel()
	srv, a, b := twoProcesses(t, runtime.StreamConfig{}, config{})
	a.do("ada", deposit(5))
	b.wantBalance("ada", 5)
	srv.Do("FLUSHALL")
	_, err := a.Do(t.Context(), "ada", withdraw(5))
	wantError(t, err, errNoFunds)
	a.do("ada", deposit(1))
	b.wantBalance("ada", 1)
}

// heldArchive is an archive whose appends can be held back.
type heldArchive struct {
	archive.Archive
	before atomic.Pointer[func()]
}

func (a *heldArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if before := a.before.Load(); before != nil && stream == streamName {
		(*before)()
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

// hold keeps the appends from storing anything, until release is called.
func (a *heldArchive) hold(t *testing.T) (held <-chan struct{}, release func()) {
	block, held, release := barrier(t)
	a.before.Store(&block)
	return held, release
}

// For a moment, the key's first event is in neither Redis nor the archive. Writing another event
// with sequence number 1 would make the key permanently unusable.
func TestRedisDataLossDuringArchivingDoesNotForkHistory(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), &heldArchive{Archive: evtlogtest.NewArchive()}
	p := startProcess(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(1)}, config{})
	p.wantWritten("bob", "r1", deposit(1))
	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	held, release := store.hold(t)
	p.do("ada", deposit(1))
	wait.Receive(t, "the archiver", held)
	srv.Do("FLUSHALL")
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	p.Do(ctx, "ada", deposit(1)) // this event is undone when the first one reaches the archive
	release()
	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	p.do("ada", deposit(1))
	p.wantBalance("ada", p.stateFromLog("ada").Balance)
}

func TestCommitResultsNeverDependOnUnarchivedRecords(t *testing.T) {
	t.Parallel()
	store := &heldArchive{Archive: evtlogtest.NewArchive()}
	_, a, b := twoProcesses(t, runtime.StreamConfig{Archive: store, Durability: runtime.Commit}, config{})
	a.wantWritten("ada", "r1", deposit(1))
	held, release := store.hold(t)
	ctx, leave := context.WithCancel(t.Context())
	go func() {
		<-held
		leave()
	}()
	if _, err := a.DoOnce(ctx, "ada", "r2", withdraw(1)); !isUncertain(err) {
		t.Fatalf("the error is %v", err)
	}
	for _, p := range []*process{a, b} {
		for name, call := range map[string]func(context.Context) error{
			"State":     func(ctx context.Context) error { _, _, err := p.State(ctx, "ada"); return err },
			"a refusal": func(ctx context.Context) error { _, err := p.Do(ctx, "ada", withdraw(1)); return err },
			"a retry":   func(ctx context.Context) error { _, err := p.DoOnce(ctx, "ada", "r2", withdraw(1)); return err },
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			if err := call(ctx); err == nil || errors.Is(err, errNoFunds) {
				t.Errorf("%s returns %v before the archive has the event", name, err)
			}
			cancel()
		}
	}
	release()
	b.wantDuplicate("ada", "r2", withdraw(1))
	b.wantBalance("ada", 0)
}

// archiveLate stores the second event of the key "ada" in the archive only, like a write that was read
// from Redis before a loss and arrives after the recovery. first is the ID of the first event.
func archiveLate(t *testing.T, store archive.Archive, first evtlog.ID) {
	t.Helper()
	fields := []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("seq", "2"), evtlog.F("type", "deposited"), evtlog.F("data", `{"Amount":10}`)}
	_, err := store.Append(wait.Context(t), streamName, first, []evtlog.Record{{ID: first.Next(), Fields: fields}})
	check(t, err)
}

func TestCommitStateIncludesALateArchiveWrite(t *testing.T) {
	t.Parallel()
	store := evtlogtest.NewArchive()
	p := startProcess(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Commit}, config{})
	p.do("ada", deposit(1))
	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	first, err := p.stream.Last(wait.Context(t))
	check(t, err)
	archiveLate(t, store, first)
	p.wantBalance("ada", 11)
}

// The plain append survives the recovery, so the key's last ID does not reveal the undone event.
func TestCommitStateDropsAnUndoneEventBeforeAPlainAppend(t *testing.T) {
	t.Parallel()
	store := &heldArchive{Archive: evtlogtest.NewArchive()}
	srv, a, b := twoProcesses(t, runtime.StreamConfig{Archive: store, Durability: runtime.Commit}, config{})
	a.do("ada", deposit(1))
	check(t, a.stream.ArchiveAndTrim(wait.Context(t)))
	first, err := a.stream.Last(wait.Context(t))
	check(t, err)
	var calls sync.WaitGroup
	defer calls.Wait()
	held, release := store.hold(t)
	defer release()
	calls.Go(func() { a.Do(wait.Context(t), "ada", emit(deposited{100}, deposited{100})) })
	wait.Receive(t, "the archiver", held)
	srv.Do("XADD", a.stream.Name().Key(), "*", "key", "ada", "type", "deposited", "data", `{"Amount":1000}`)
	calls.Go(func() { b.wantBalance("ada", 1011) })
	wait.For(t, "the unarchived events to be applied", func() bool { return b.applied.Load() == 4 })
	archiveLate(t, store.Archive, first)
}

func TestActiveKeyWorksWhileArchiveIsUnavailable(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	p := startProcess(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)}, config{})
	p.wantWritten("ada", "r1", emit(deposited{1}, deposited{1}))
	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	store.SetHook(func(context.Context, archivetest.Step) error { return errors.New("the archive is down") })
	defer store.SetHook(nil)
	p.do("ada", deposit(1))
	p.wantWritten("ada", "r2", deposit(1))
	p.wantBalance("ada", 4)
}
