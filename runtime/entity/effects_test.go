package entity_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

const (
	paymentsName = "bank/payments"
	// recentCauses is the number of causes that an entity recognizes without a scan.
	recentCauses = 256
)

func (p *process) openPayments(cfg runtime.StreamConfig) *runtime.Stream {
	p.t.Helper()
	cfg.Name = paymentsName
	return evtlogtest.Open(p.t, p.rt, cfg)
}

// pay appends n payments from different payers, and returns them as deliveries.
func pay(t *testing.T, payments *runtime.Stream, n int) (deliveries []evtlog.Delivery) {
	t.Helper()
	var records [][]evtlog.Field
	for payer := range n {
		records = append(records, []evtlog.Field{evtlog.F("key", fmt.Sprint(payer))})
	}
	receipts, err := payments.AppendBatch(wait.Context(t), records...)
	check(t, err)
	for _, r := range receipts {
		deliveries = append(deliveries, evtlog.Delivery{Record: evtlog.Record{ID: r.ID}, Stream: payments.Name()})
	}
	return deliveries
}

// credit is a handler that deposits 1 for ada.
func (p *process) credit(ctx context.Context, d evtlog.Delivery) error {
	_, err := p.DoFor(ctx, "ada", d, "credit", deposit(1))
	return err
}

func (p *process) startCredit(d evtlog.Delivery) <-chan error {
	result := make(chan error, 1)
	ctx := wait.Context(p.t)
	go func() { result <- p.credit(ctx, d) }()
	return result
}

// creditAll handles the deliveries concurrently.
func (p *process) creditAll(deliveries ...evtlog.Delivery) {
	p.t.Helper()
	for part := range slices.Chunk(deliveries, 500) {
		var results []<-chan error
		for _, d := range part {
			results = append(results, p.startCredit(d))
		}
		for _, result := range results {
			check(p.t, <-result)
		}
	}
}

func TestDoForIdentifiesAnEffectByKeyStreamRecordAndName(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)}, config{})
	p.openPayments(runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)})
	older, d := evtlogtest.Delivery(paymentsName), evtlogtest.Delivery(paymentsName)
	otherGroup, otherStream := d, d
	otherGroup.Group = "renamed"
	otherStream.Stream = streamName
	for i, c := range []struct {
		key, effect string
		delivery    evtlog.Delivery
		duplicate   bool
	}{
		{"ada", "credit", d, false},
		{"ada", "credit", otherGroup, true},
		{"bob", "credit", d, false},
		{"ada", "refund", d, false},
		{"ada", "credit", otherStream, false},
		{"ada", "credit", older, false},
	} {
		r, err := p.DoFor(t.Context(), c.key, c.delivery, c.effect, emit(deposited{1}, deposited{1}))
		check(t, err)
		if r.Duplicate != c.duplicate || r.State() != p.stateFromLog(c.key) {
			t.Errorf("call %d has Duplicate %t and the state %v", i, r.Duplicate, r.State())
		}
	}
	if cause, _ := evtlogtest.Records(t, p.stream)[1].Get("cause"); cause != d.ID.String()+" bank/payments credit" {
		t.Errorf("the field cause is %q", cause)
	}
}

func TestDoForAppliesEveryPaymentInAnyOrder(t *testing.T) {
	t.Parallel()
	for name, cfg := range map[string]runtime.ConsumerConfig{"one worker": {}, "workers": {Workers: 8}, "ordered workers": {Workers: 8, Ordered: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := oneProcess(t, config{})
			payments := p.openPayments(runtime.StreamConfig{})
			paid := pay(t, payments, 1000)
			cfg.RetryMin = 10 * time.Millisecond
			evtlogtest.Consume(t, payments.Group("credit"), func(ctx context.Context, d evtlog.Delivery) error {
				if d.Attempts == 1 && d.ID == paid[0].ID {
					return errors.New("a failure before the effect")
				}
				if d.Attempts == 1 && d.ID == paid[1].ID {
					return errors.Join(p.credit(ctx, d), errors.New("a failure after the effect"))
				}
				return p.credit(ctx, d)
			}, cfg)
			check(t, p.rt.Drain(wait.Context(t)))
			p.wantBalance("ada", 1000)
		})
	}
}

func TestDoForAppliesOnlyMissingEffectsAfterARetryOrASeek(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000), IdempotencyWindow: time.Millisecond}, config{MaxActive: 1})
	payments := p.openPayments(runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)})
	paid := pay(t, payments, 10)
	var repaired atomic.Bool
	group := payments.Group("credit")
	evtlogtest.Consume(t, group, func(ctx context.Context, d evtlog.Delivery) error {
		switch {
		case repaired.Load():
		case d.ID == paid[0].ID:
			return evtlog.Dead("before the effect")
		case d.ID == paid[1].ID:
			return errors.Join(p.credit(ctx, d), evtlog.Dead("after the effect"))
		case d.ID == paid[2].ID:
			return nil
		}
		return p.credit(ctx, d)
	}, runtime.ConsumerConfig{})
	evtlogtest.Drain(t, p.rt)
	p.wantBalance("ada", 8)
	p.evict()
	evtlogtest.Age(t, p.rt, 20*day)

	repaired.Store(true)
	_, err := group.RetryAll(wait.Context(t))
	check(t, err)
	evtlogtest.Drain(t, p.rt)
	p.wantBalance("ada", 9)

	_, err = group.Seek(wait.Context(t), evtlog.ID{})
	check(t, err)
	evtlogtest.Drain(t, p.rt)
	p.wantBalance("ada", 10)
}

func TestDoForRecognizesOldCausesWithABoundedSnapshot(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{}, withSnapshots)
	paid := pay(t, p.openPayments(runtime.StreamConfig{}), 1+2*snapshotEvery)
	p.creditAll(paid[1:]...)
	if size := len(srv.Do("HGET", snapshotHash, snapshotField("ada"))); size > 20*recentCauses {
		t.Errorf("the snapshot has %d bytes", size)
	}
	p.wantRebuild("ada", len(paid)-1, 0)
	p.creditAll(paid...)
	p.creditAll(paid[0])
	p.wantBalance("ada", len(paid))
}

func TestDoForDoesNotTrustAnIncompleteScan(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{}, config{})
	p.do("ada", deposit(1))
	paid := pay(t, p.openPayments(runtime.StreamConfig{}), recentCauses+1)
	p.creditAll(paid[0])
	p.creditAll(paid[1:]...)
	srv.Do("XDEL", p.stream.Name().Key(), evtlogtest.Records(t, p.stream)[1].ID.Entry())
	wantError(t, p.credit(t.Context(), paid[0]), evtlog.ErrGap)
}

func TestDoForDeduplicatesWithinAnAppendAndAcrossProcesses(t *testing.T) {
	t.Parallel()
	_, a, b := twoProcesses(t, runtime.StreamConfig{}, config{})
	d := pay(t, a.openPayments(runtime.StreamConfig{}), 1)[0]
	b.openPayments(runtime.StreamConfig{})
	b.wantBalance("ada", 0)
	_, release := a.hold(t.Context(), "ada", emit())
	first, second := a.startCredit(d), a.startCredit(d)
	a.waitForDepth(3)
	release()
	check(t, errors.Join(<-first, <-second))
	b.creditAll(d)
	b.wantBalance("ada", 1)
}

func TestDoForRemembersOnlyWrittenEffects(t *testing.T) {
	t.Parallel()
	p := onTestClock(t, runtime.StreamConfig{}, config{})
	d := evtlogtest.Delivery(streamName)
	_, err := p.DoFor(t.Context(), "ada", d, "credit", withdraw(1))
	wantError(t, err, errNoFunds)
	_, err = p.DoFor(t.Context(), "ada", d, "credit", emit())
	check(t, err)
	lookalike := evtlog.F("cause", d.ID.String()+" bank/accounts credit")
	_, err = p.stream.Key("ada").Append(runtime.ForceAppend(t.Context()), evtlog.F("type", "deposited"), evtlog.F("data", `{"Amount":10}`), lookalike)
	check(t, err)
	p.creditAll(d)
	p.wantBalance("ada", 11)
}

// losingArchive never accepts the first record of one stream, so that the record is lost with Redis.
type losingArchive struct {
	archive.Archive
	stream evtlog.StreamName
	lost   atomic.Pointer[evtlog.ID]
}

func newLosingArchive(stream evtlog.StreamName) *losingArchive {
	return &losingArchive{Archive: evtlogtest.NewArchive(), stream: stream}
}

func (a *losingArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if stream != a.stream {
		return a.Archive.Append(ctx, stream, prev, records)
	}
	a.lost.CompareAndSwap(nil, new(records[0].ID))
	if *a.lost.Load() == records[0].ID {
		return evtlog.ID{}, errors.New("the archive is down")
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

// wipe empties Redis once the first record has been written.
func (a *losingArchive) wipe(t *testing.T, srv *redistest.Server) {
	t.Helper()
	wait.For(t, "the archiver", func() bool { return a.lost.Load() != nil })
	srv.Do("FLUSHALL")
}

// The accounts use another archive, so that a premature effect would survive.
func TestDoForAppliesNoEffectOfALostCause(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]runtime.Durability{"Commit": runtime.Commit, "Batch": runtime.Batch(1)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv, store := redistest.Start(t), newLosingArchive(paymentsName)
			p := startProcess(t, srv.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit}, config{})
			payments := p.openPayments(runtime.StreamConfig{Archive: store, Durability: durability})
			evtlogtest.Consume(t, payments.Group("credit"), p.credit, runtime.ConsumerConfig{})
			var client sync.WaitGroup
			client.Go(func() { payments.Key("bob").Append(wait.Context(t)) })
			store.wipe(t, srv)
			client.Wait()
			wait.For(t, "the client's retry", func() bool {
				_, _, err := payments.Key("bob").AppendAtomic(wait.Context(t), evtlog.Precondition{IdempotencyKey: "retry"}, nil)
				return err == nil
			})
			check(t, p.rt.Drain(wait.Context(t)))
			p.wantBalance("ada", 1)
		})
	}
}

// A dead letter is archived separately from its original, so it can survive alone.
func TestDoForAppliesNoEffectOfARetriedDeadLetterWhoseOriginalIsLost(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), newLosingArchive(paymentsName)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)}, config{})
	payments := p.openPayments(runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	group, lost := payments.Group("credit"), pay(t, payments, 1)[0]
	var repaired atomic.Bool
	evtlogtest.Consume(t, group, func(ctx context.Context, d evtlog.Delivery) error {
		if !repaired.Load() {
			return evtlog.Dead("not yet")
		}
		err := p.credit(ctx, d)
		if d.ID == lost.ID && errors.Is(err, evtlog.ErrNotArchived) {
			return nil
		}
		return err
	}, runtime.ConsumerConfig{})
	wait.For(t, "the dead letter to be archived", func() bool {
		last, err := store.Watermark(t.Context(), payments.Dead().Name())
		return err == nil && !last.IsZero()
	})
	store.wipe(t, srv)
	repaired.Store(true)
	wait.For(t, "the client's retry", func() bool {
		_, _, err := payments.Key("0").AppendAtomic(wait.Context(t), evtlog.Precondition{IdempotencyKey: "retry"}, nil)
		return err == nil
	})
	check(t, p.rt.Drain(wait.Context(t)))

	retried, err := group.RetryAll(wait.Context(t))
	check(t, err)
	if retried != 1 {
		t.Fatalf("%d dead letters were retried", retried)
	}
	check(t, p.rt.Drain(wait.Context(t)))
	p.wantBalance("ada", 1)
}

func TestDoForDoesNotDecideBeforeTheCauseIsArchived(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	d := pay(t, p.openPayments(runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)}), 1)[0]
	d.ID = d.ID.Prev() // the archive passes this ID without a record, as it does after a loss
	wantError(t, p.credit(wait.Context(t), d), evtlog.ErrNotArchived)
	p.wantBalance("ada", 0)
}

func TestDoForFailsIfRedisLosesTheEffect(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), newLosingArchive(streamName)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)}, config{})
	d := evtlogtest.Delivery(streamName)
	result := p.startCredit(d)
	store.wipe(t, srv)
	if <-result == nil {
		t.Fatal("DoFor has confirmed a lost effect")
	}
	p.creditAll(d)
	srv.Do("FLUSHALL")
	p.creditAll(d)
	p.wantBalance("ada", 1)
}

// creditAndCrash runs in a child process, which kills itself between an effect and its acknowledgement.
func creditAndCrash(dir string) {
	ctx := context.Background()
	rt, err := embedded.Start(ctx, dir, quietConfig())
	if err != nil {
		log.Fatal(err)
	}
	stream, err := rt.Open(ctx, runtime.StreamConfig{Name: streamName})
	if err != nil {
		log.Fatal(err)
	}
	accounts, err := entity.Start(ctx, stream, config{Apply: (*account).apply, Types: eventTypes})
	if err != nil {
		log.Fatal(err)
	}
	payments, err := rt.Open(ctx, runtime.StreamConfig{Name: paymentsName})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := payments.Key("bob").AppendBatch(ctx, nil, nil); err != nil {
		log.Fatal(err)
	}
	_, err = payments.Group("credit").Consume(ctx, func(ctx context.Context, d evtlog.Delivery) error {
		if _, err := accounts.DoFor(ctx, "ada", d, "credit", deposit(1)); err != nil {
			log.Fatal(err)
		}
		self, _ := os.FindProcess(os.Getpid())
		return self.Kill()
	}, runtime.ConsumerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(rt.Drain(ctx))
}

func TestDoForDeduplicatesAfterTheProcessIsKilled(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	program := exec.CommandContext(wait.Context(t), os.Args[0], "credit", dir)
	program.Stderr = t.Output()
	wantErrorContaining(t, program.Run(), "killed")

	rt, err := embedded.Start(wait.Context(t), dir, quietConfig())
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	p := startEntities(t, rt, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), config{})
	p.wantBalance("ada", 1)
	evtlogtest.Consume(t, p.openPayments(runtime.StreamConfig{}).Group("credit"), p.credit, runtime.ConsumerConfig{})
	check(t, rt.Drain(wait.Context(t)))
	p.wantBalance("ada", 2)
}

// XDEL stands for a recovery. The plain append survives, so the key's last ID does not reveal the undone effect.
func TestEntityForgetsAnUndoneEffectBeforeAPlainAppend(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{}, config{})
	p.do("ada", deposit(1))
	d := evtlogtest.Delivery(streamName)
	p.creditAll(d)
	p.appendPlain("ada")
	p.wantBalance("ada", 3)
	srv.Do("XDEL", p.stream.Name().Key(), evtlogtest.Records(t, p.stream)[1].ID.Entry())
	p.wantBalance("ada", 2)
}

func TestDoForReturnsErrGapIfTheEffectMayHaveBeenRemoved(t *testing.T) {
	t.Parallel()
	stream := runtime.StreamConfig{Name: streamName, Archive: evtlogtest.NewArchive(), Retention: evtlog.Keep{For: day, Exact: true}}
	p := onTestClock(t, stream, withSnapshots)
	restart := func() {
		check(t, p.stream.Close(wait.Context(t)))
		p = startEntities(t, p.rt, evtlogtest.Open(t, p.rt, stream), withSnapshots)
	}
	payments := p.openPayments(runtime.StreamConfig{})
	old := pay(t, payments, 1)[0]
	p.creditAll(old)
	evtlogtest.Age(t, p.rt, 2*day)
	check(t, stream.Archive.Drop(t.Context(), streamName, archive.Floor{Deleted: evtlogtest.Records(t, p.stream)[0].ID}))
	restart()
	wantError(t, p.credit(t.Context(), old), evtlog.ErrGap)

	// Without a replay, only the snapshot knows that records are missing.
	p.fill("ada", snapshotEvery)
	restart()
	p.wantRebuild("ada", snapshotEvery, 0)
	wantError(t, p.credit(t.Context(), old), evtlog.ErrGap)
	p.creditAll(pay(t, payments, 1)...)
	p.wantBalance("ada", snapshotEvery+1)
}

func TestDoForLimitsTheSourcesOfAKey(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	p.creditAll(evtlogtest.Delivery(streamName))
	var callers sync.WaitGroup
	for name := range 70 {
		callers.Go(func() { p.DoFor(t.Context(), "ada", evtlogtest.Delivery(streamName), fmt.Sprint(name), deposit(1)) })
	}
	callers.Wait()
	p.wantBalance("ada", 64)
	_, err := p.DoFor(t.Context(), "ada", evtlogtest.Delivery(streamName), "another", deposit(1))
	wantError(t, err, evtlog.ErrTooLarge)
	p.creditAll(evtlogtest.Delivery(streamName))
}

func TestDoForRejectsInvalidCalls(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	p.openPayments(runtime.StreamConfig{ExternalArchive: true})
	external := startProcess(t, redistest.Start(t).URL(), runtime.StreamConfig{ExternalArchive: true}, config{})
	external.openPayments(runtime.StreamConfig{})
	ctx, d := t.Context(), evtlogtest.Delivery(streamName)
	for want, err := range map[string]error{
		"decide must not be nil": second(p.DoFor(ctx, "ada", d, "credit", nil)),
		"the effect name":        second(p.DoFor(ctx, "ada", d, "", deposit(1))),
		"64 bytes":               second(p.DoFor(ctx, "ada", d, strings.Repeat("x", 65), deposit(1))),
		"UTF-8":                  second(p.DoFor(ctx, "ada", d, "\xff", deposit(1))),
		"has no ID":              p.credit(ctx, evtlog.Delivery{}),
		"is not open":            p.credit(ctx, evtlogtest.Delivery("bank/other")),
		"ExternalArchive":        p.credit(ctx, evtlogtest.Delivery(paymentsName)),
		"both streams":           external.credit(ctx, evtlogtest.Delivery(paymentsName)),
	} {
		wantErrorContaining(t, err, want)
	}
}
