package committed

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// The archive stalls, a payment is appended, FLUSHALL runs, and the client retries.
func TestRetriedPaymentIsCreditedOnce(t *testing.T) {
	t.Parallel()
	for name, outcome := range stalledWrites {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := openBank(t)
			var receipt evtlog.ID
			pay := func(ctx context.Context) (err error) {
				receipt, _, err = b.Key(payee).AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: "invoice-7"}, []evtlog.Field{payment})
				return err
			}
			b.stallAndGiveUp(pay)
			c := b.consume(runtime.ConsumerConfig{})
			b.server.Do("FLUSHALL")
			before := b.Admin().Stats().LastReply
			retry := begin(t.Context(), pay)
			wait.For(t, "the retry to reach Redis", func() bool { return b.Admin().Stats().LastReply.After(before) })
			b.archive.outcome <- outcome
			err := wait.Receive(t, "the result of the retry", retry)
			if outcome == nil && errors.As(err, new(*evtlog.UncertainError)) { // the late write has undone the retry
				err = pay(wait.Context(t))
			}
			b.check(err)

			want := []evtlog.ID{receipt}
			if got := b.archivedPayments(); !slices.Equal(got, want) {
				t.Errorf("the log contains the payments %v, want %v", got, want)
			}
			b.check(c.Drain(wait.Context(t)))
			if got := b.credits(); !slices.Equal(got, want) {
				t.Errorf("the payee was credited for %v, want %v", got, want)
			}
		})
	}
}

// withholdReceipts blocks Redis's replies to appends, so that the publisher cannot learn the
// outcome. The returned function closes all connections.
func (b *bank) withholdReceipts() (disconnect func()) {
	done := make(chan struct{})
	b.proxy.Rewrite(func(reply []byte) []byte {
		isEntryID := reply[0] == '$' && len(reply) < 32 && bytes.IndexByte(reply, '-') == len("$18\r\n1700000000000")
		if isEntryID || bytes.Contains(reply, []byte("WRITTEN")) {
			<-done
		}
		return reply
	})
	disconnect = sync.OnceFunc(func() {
		b.proxy.CutAll()
		close(done)
	})
	b.t.Cleanup(disconnect)
	return disconnect
}

func (b *bank) payAtomically(ctx context.Context) error {
	_, _, err := b.Key(payee).AppendAtomic(ctx, evtlog.Precondition{}, []evtlog.Field{payment})
	return err
}

// The reply to an append is lost, and Redis is wiped while the record is on its way to the archive.
func TestOneAppendWritesOnce(t *testing.T) {
	t.Parallel()
	for kind, pay := range map[string]func(*bank, context.Context) error{"plain": (*bank).pay, "atomic": (*bank).payAtomically} {
		for name, outcome := range stalledWrites {
			t.Run(kind+", "+name, func(t *testing.T) {
				t.Parallel()
				b := openBank(t)
				disconnect := b.withholdReceipts()
				id, result := b.stall(t.Context(), func(ctx context.Context) error { return pay(b, ctx) })
				b.server.Do("FLUSHALL")
				b.appendAbove(id)
				disconnect()
				wait.For(t, "the publisher to give up, or to append again", func() bool { return len(result) > 0 || b.Admin().Stats().Appended > 1 })
				b.archive.outcome <- outcome

				err := wait.Receive(t, "the result", result)
				if errors.As(err, new(*evtlog.UncertainError)) { // the publisher's wait has a time limit
					err = b.Resolve(wait.Context(t), id)
				}
				want := 1
				if err != nil {
					want = 0
				}
				if got := b.archivedPayments(); len(got) != want {
					t.Errorf("one append returned %v, and wrote %v", err, got)
				}
			})
		}
	}
}

// Without a later record, the archive cannot prove that the append was not written.
func TestAtomicAppendIsUncertainWithoutProof(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	disconnect := b.withholdReceipts()
	id, result := b.stall(t.Context(), b.payAtomically)
	b.server.Do("FLUSHALL")
	disconnect()
	wait.For(t, "the publisher to decide", func() bool { return len(result) > 0 || b.Admin().Stats().Appended > 1 })
	b.archive.outcome <- nil
	if err := wait.Receive(t, "the result", result); !errors.As(err, new(*evtlog.UncertainError)) {
		t.Errorf("the append returned %v, want an uncertain outcome", err)
	}
	if got := b.archivedPayments(); !slices.Equal(got, []evtlog.ID{id}) {
		t.Errorf("the log contains the payments %v, want %v", got, id)
	}
	b.check(b.Resolve(wait.Context(t), id))
}

// Redis cannot decide IfLast for the oldest record that it stores, so the publisher reads the log.
func TestIfLastCountsUnarchivedRecords(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	id := b.stallAndGiveUp(b.pay)
	b.server.Do("XTRIM", payments.Key(), "MAXLEN", "1")
	result := begin(t.Context(), func(ctx context.Context) error {
		_, _, err := b.Key(payee).AppendAtomic(ctx, evtlog.Precondition{IfLast: &b.first}, []evtlog.Field{payment})
		return err
	})
	wait.For(t, "the decision", func() bool { return len(result) > 0 || b.isAwaited(id) || b.Admin().Stats().Appended > 2 })
	b.archive.outcome <- nil
	if err := wait.Receive(t, "the result", result); !errors.Is(err, evtlog.ErrConflict) {
		t.Errorf("the append returned %v, want a conflict", err)
	}
}
