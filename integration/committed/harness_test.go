// Package committed tests that a stream with runtime.Commit exposes only archived records, and that
// data loss in Redis never duplicates an append.
//
// The tests stall a write to the archive, so that a payment exists only in Redis. They then check
// what readers and writers observe before and after the write succeeds or fails.
package committed

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const payments evtlog.StreamName = "bank/payments"

const payee = "ada"

var (
	payment   = evtlog.F("data", "100")
	nothing   = evtlog.F("data", "0")
	errBroken = errors.New("the archive is broken")
)

// stallingArchive stalls the first write to the stream after armed is set, until an outcome is sent.
type stallingArchive struct {
	archive.Archive
	armed   atomic.Bool
	stalled chan evtlog.ID // the last record of the stalled write
	outcome chan error     // nil lets the write arrive late
	awaited sync.Map       // the IDs that reads have waited for
}

func (a *stallingArchive) Append(ctx context.Context, s evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if s == payments && a.armed.Load() {
		a.armed.Store(false)
		a.stalled <- records[len(records)-1].ID
		if err := <-a.outcome; err != nil {
			return evtlog.ID{}, err
		}
	}
	return a.Archive.Append(ctx, s, prev, records)
}

func (a *stallingArchive) Read(ctx context.Context, s evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	a.awaited.Store(r.AtLeast, true)
	return a.Archive.Read(ctx, s, r)
}

// bank is a stream with Commit that contains one archived record, first.
type bank struct {
	*runtime.Stream
	t       *testing.T
	rt      *runtime.Runtime
	server  *redistest.Server
	proxy   *faultproxy.Proxy
	archive *stallingArchive
	first   evtlog.ID
	// credited contains the IDs of the payments that the handler has received. It is a set because
	// an idempotent handler ignores a redelivery of the same ID.
	credited sync.Map
}

func openBank(t *testing.T) *bank {
	t.Helper()
	b := &bank{t: t, server: redistest.Start(t)}
	b.proxy = faultproxy.Start(t, b.server.Addr)
	b.archive = &stallingArchive{Archive: evtlogtest.NewArchive(), stalled: make(chan evtlog.ID, 1), outcome: make(chan error, 1)}
	var err error
	b.rt, err = runtime.Start(t.Context(), runtime.Config{
		Redis:   runtime.Redis{URL: b.proxy.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour},
		Archive: b.archive, Logger: slog.New(slog.DiscardHandler),
	})
	b.check(err)
	t.Cleanup(func() {
		close(b.archive.outcome)
		b.rt.Stop(context.Background())
	})
	b.Stream = evtlogtest.Open(t, b.rt, runtime.StreamConfig{Name: payments, Durability: runtime.Commit})
	b.first, _, err = b.Key(payee).AppendAtomic(wait.Context(t), evtlog.Precondition{IdempotencyKey: "first"}, []evtlog.Field{nothing})
	b.check(err)
	b.check(b.ArchiveAndTrim(wait.Context(t)))
	return b
}

func (b *bank) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// pay appends a payment without an idempotency key.
func (b *bank) pay(ctx context.Context) error {
	_, err := b.Key(payee).Append(ctx, payment)
	return err
}

// begin runs a call in the background.
func begin(ctx context.Context, call func(context.Context) error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call(ctx) }()
	return result
}

// stall begins an append, and returns once the write of its record to the archive has stalled.
func (b *bank) stall(ctx context.Context, call func(context.Context) error) (evtlog.ID, <-chan error) {
	b.t.Helper()
	b.archive.armed.Store(true)
	result := begin(ctx, call)
	return wait.Receive(b.t, "the write to the archive", b.archive.stalled), result
}

// stallAndGiveUp calls stall and then cancels the append, whose outcome must be uncertain. It
// returns the ID of the record, which remains unarchived.
func (b *bank) stallAndGiveUp(call func(context.Context) error) evtlog.ID {
	b.t.Helper()
	ctx, giveUp := context.WithCancel(b.t.Context())
	defer giveUp()
	id, result := b.stall(ctx, call)
	wait.For(b.t, "the client to wait for the archive", func() bool { return b.isAwaited(id) })
	giveUp()
	if err := wait.Receive(b.t, "the result", result); !errors.As(err, new(*evtlog.UncertainError)) {
		b.t.Fatalf("the append returned %v, want an uncertain outcome", err)
	}
	b.archive.awaited.Delete(id)
	return id
}

func (b *bank) isAwaited(id evtlog.ID) bool {
	_, found := b.archive.awaited.Load(id)
	return found
}

// expectWait fails unless a call waits for the stalled record, and succeeds once the record is archived.
func (b *bank) expectWait(id evtlog.ID, call func(context.Context) error) {
	b.t.Helper()
	result := begin(b.t.Context(), call)
	wait.For(b.t, "the call to wait", func() bool { return len(result) > 0 || b.isAwaited(id) })
	if len(result) > 0 {
		b.t.Fatalf("the call returned %v before the record was archived", <-result)
	}
	b.archive.outcome <- nil
	b.check(wait.Receive(b.t, "the result", result))
}

// appendAbove writes a record with an ID above ID directly to Redis, as another client would.
func (b *bank) appendAbove(id evtlog.ID) evtlog.ID {
	b.t.Helper()
	above, err := evtid.Before(id.Time().Add(2 * time.Millisecond))
	b.check(err)
	b.server.Do("XADD", payments.Key(), above.Entry(), "other", "writer")
	return above
}

func isPayment(r evtlog.Record) bool { return slices.Contains(r.Fields, payment) }

// archivedPayments archives the stream, and returns the IDs of its payments.
func (b *bank) archivedPayments() (ids []evtlog.ID) {
	b.t.Helper()
	wait.For(b.t, "the archiver", func() bool { return b.ArchiveAndTrim(b.t.Context()) == nil })
	for r, err := range b.archive.Read(b.t.Context(), payments, archive.Range{}) {
		b.check(err)
		if isPayment(r) {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// consume starts a consumer, and returns once it has read the stalled payment.
func (b *bank) consume(cfg runtime.ConsumerConfig) *runtime.Consumer {
	b.t.Helper()
	cfg.MinIdle, cfg.Block = time.Hour, 20*time.Millisecond
	c := evtlogtest.Consume(b.t, b.Group("credit"), func(_ context.Context, d evtlog.Delivery) error {
		if isPayment(d.Record) {
			b.credited.Store(d.ID, true)
		}
		return nil
	}, cfg)
	wait.For(b.t, "the consumer to read both records", func() bool {
		stats := c.Stats()
		return stats.Delivered+stats.Dead+int64(stats.Queued) >= 2
	})
	return c
}

// credits returns the IDs of the payments that were credited.
func (b *bank) credits() (ids []evtlog.ID) {
	for id := range b.credited.Range {
		ids = append(ids, id.(evtlog.ID))
	}
	return ids
}
