package committed

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// deliveredIDs starts a consumer of the stream, and returns the IDs that its handler receives.
func (b *bank) deliveredIDs(s *runtime.Stream, group string) (*runtime.Consumer, <-chan evtlog.ID) {
	ids := make(chan evtlog.ID, 100)
	return evtlogtest.Consume(b.t, s.Group(group), func(_ context.Context, d evtlog.Delivery) error {
		ids <- d.ID
		return nil
	}, runtime.ConsumerConfig{MinIdle: time.Hour, Block: 20 * time.Millisecond}), ids
}

// expectHeld fails unless the consumer keeps a record from its handler during several checks.
func (b *bank) expectHeld(c *runtime.Consumer, ids <-chan evtlog.ID) {
	b.t.Helper()
	replies := map[time.Time]bool{}
	wait.For(b.t, "the consumer to hold the record", func() bool {
		if s := c.Stats(); s.Queued > 0 {
			replies[s.LastReply] = true
		}
		return len(ids) > 0 || len(replies) > 3
	})
	if len(ids) > 0 {
		b.t.Fatalf("the handler received the unarchived record %s", <-ids)
	}
}

func TestConsumersThatDoNotDeclareCommitHoldRecords(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	id := b.stallAndGiveUp(b.pay)
	var groups []<-chan evtlog.ID
	for group, store := range map[string]archive.Archive{"readonly": b.archive, "external": nil} {
		c, ids := b.deliveredIDs(b.openReader(store), group)
		b.expectNext(ids, b.first)
		b.expectHeld(c, ids)
		groups = append(groups, ids)
	}
	b.archive.outcome <- nil
	for _, ids := range groups {
		b.expectNext(ids, id)
	}
}

func TestConsumerThatStartsBeforeTheFirstWriterLearnsOfCommit(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	b.check(b.Close(wait.Context(t)))
	b.server.Do("FLUSHALL")
	b.archive.Archive = evtlogtest.NewArchive()
	c, ids := b.deliveredIDs(b.openReader(b.archive), "credit")
	b.Stream = evtlogtest.Open(t, b.rt, runtime.StreamConfig{Name: payments, Durability: runtime.Commit})
	id := b.stallAndGiveUp(b.pay)
	b.expectHeld(c, ids)
	b.archive.outcome <- nil
	b.expectNext(ids, id)
}

func TestConsumerWithoutTheArchiveHoldsDeadLetters(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	c, ids := b.deliveredIDs(b.openReader(nil).Dead(), "alert")
	b.check(b.Close(wait.Context(t)))
	letter := b.first.Next()
	b.server.Do("XADD", payments.Dead().Key(), letter.Entry(), "data", "1")
	b.expectHeld(c, ids)
	evtlogtest.Open(t, b.rt, runtime.StreamConfig{Name: payments, Durability: runtime.Commit})
	b.expectNext(ids, letter)
}

// consumerWarnings receives the log lines of consumers.
type consumerWarnings chan string

func (w consumerWarnings) Write(line []byte) (int, error) {
	if s := string(line); strings.Contains(s, "credit") {
		w <- s
	}
	return len(line), nil
}

func TestShortRecoveryMakesNoConsumerWarn(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	warnings := make(consumerWarnings, 100)
	rt, err := runtime.Start(t.Context(), runtime.Config{
		Redis:  runtime.Redis{URL: b.server.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour},
		Logger: slog.New(slog.NewTextHandler(warnings, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	b.check(err)
	defer rt.Stop(context.Background())
	c, ids := b.deliveredIDs(evtlogtest.Open(t, rt, runtime.StreamConfig{Name: payments, ReadOnly: true, ExternalArchive: true}), "credit")
	b.expectNext(ids, b.first)
	b.check(c.Drain(wait.Context(t)))
	b.check(b.ArchiveAndTrim(wait.Context(t))) // stores the position
	b.server.Do("FLUSHALL")
	id, err := b.Append(wait.Context(t), payment)
	b.check(err)
	b.expectNext(ids, id)
	if len(warnings) > 0 {
		t.Errorf("the consumer logged %s", <-warnings)
	}
}

// The stream's last ID then belongs to no record, so the group never reaches it.
func TestDrainEndsAfterRecoveryHasUndoneTheNewestAppend(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	b.stallAndGiveUp(b.payAtomically)
	b.server.Do("XGROUP", "DESTROY", payments.Key(), redislog.MarkerGroup) // makes recovery roll back
	c, ids := b.deliveredIDs(b.Stream, "credit")
	b.archive.outcome <- errBroken
	b.check(c.Drain(wait.Context(t)))
	if len(ids) != 1 {
		t.Errorf("the handler received %d records, want only the first", len(ids))
	}
}
