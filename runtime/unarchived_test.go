package runtime_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// fullArchive blocks appends to the stream q/s until free is done, and calls held for each blocked
// append. An append is not blocked if its last record contains the field "fits".
type fullArchive struct {
	archive.Archive
	free context.Context
	held func()
}

func (a fullArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if _, fits := records[len(records)-1].Get("fits"); stream == "q/s" && !fits {
		a.held()
		select {
		case <-a.free.Done():
		case <-ctx.Done():
			return evtid.ID{}, ctx.Err()
		}
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

// heldStream is a stream whose archive stores no record until release is called.
type heldStream struct {
	*runtime.Stream
	t       *testing.T
	rt      *runtime.Runtime
	server  *redistest.Server
	holding context.Context // done once the archive has blocked an append
	release func()
	handled chan evtlog.Delivery
	batched bool // consume uses ConsumeBatches
}

func openHeldStream(t *testing.T, durability runtime.Durability) *heldStream {
	t.Helper()
	free, release := context.WithCancel(context.Background())
	holding, held := context.WithCancel(context.Background())
	h := &heldStream{t: t, server: redistest.Start(t), holding: holding, release: release, handled: make(chan evtlog.Delivery, 100)}
	redis := runtime.Redis{URL: h.server.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour}
	rt, err := runtime.Start(t.Context(), runtime.Config{
		Redis: redis, Archive: fullArchive{archivetest.NewMemory(), free, held}, Logger: slog.New(slog.DiscardHandler),
	})
	h.check(err)
	t.Cleanup(func() {
		release()
		_ = rt.Stop(context.Background())
	})
	h.rt = rt
	h.Stream, err = rt.Open(t.Context(), runtime.StreamConfig{Name: "q/s", Durability: durability})
	h.check(err)
	return h
}

func (h *heldStream) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// add starts an append, and returns the record's ID as soon as Redis stores the record.
func (h *heldStream) add() (id evtlog.ID) {
	h.t.Helper()
	before, err := h.Admin().Info(h.t.Context())
	h.check(err)
	go func() { _, _ = h.Key("k").Append(h.t.Context(), evtlog.F("n", "1")) }()
	wait.For(h.t, "the record in Redis", func() bool {
		now, _ := h.Admin().Info(h.t.Context())
		id = now.Last
		return before.Last.Less(id)
	})
	return id
}

func (h *heldStream) handle(_ context.Context, d evtlog.Delivery) error {
	h.handled <- d
	return nil
}

func (h *heldStream) handleBatch(_ context.Context, batch []evtlog.Delivery) error {
	for _, d := range batch {
		h.handled <- d
	}
	return nil
}

func (h *heldStream) consume(cfg runtime.ConsumerConfig) *runtime.Consumer {
	h.t.Helper()
	cfg.MinIdle = time.Hour
	cfg.Block = 20 * time.Millisecond
	if h.batched {
		c, err := h.Group("g").ConsumeBatches(h.t.Context(), h.handleBatch, cfg)
		h.check(err)
		return c
	}
	c, err := h.Group("g").Consume(h.t.Context(), h.handle, cfg)
	h.check(err)
	return c
}

// expectWait fails unless the consumer reports that it waits for the archive, and has called no handler.
func (h *heldStream) expectWait(c *runtime.Consumer) {
	h.t.Helper()
	wait.For(h.t, "the report", func() bool {
		return len(h.handled) > 0 || c.Stats().Queued > 0 && slices.ContainsFunc(h.rt.Health().Components, func(c runtime.Component) bool {
			return c.Err != nil && strings.Contains(c.Err.Error(), "group g is waiting for record")
		})
	})
	if len(h.handled) > 0 {
		h.t.Fatal("the handler has run for a record that the archive lacks")
	}
}

func (h *heldStream) expectFirstAttempts(ids ...evtlog.ID) {
	h.t.Helper()
	for _, id := range ids {
		if d := wait.Receive(h.t, "a delivery", h.handled); d.ID != id || d.Attempts != 1 {
			h.t.Fatalf("got attempt %d of %s, want attempt 1 of %s", d.Attempts, d.ID, id)
		}
	}
}

// If a handler ran before its record was archived, a crash could lose the record. The client's
// retry would then be handled a second time under a different ID.
func TestHandlerWaitsForTheArchiveWithCommit(t *testing.T) {
	t.Parallel()
	for name, cfg := range map[string]runtime.ConsumerConfig{
		"one attempt": {MaxDeliveries: 1},
		"delayed":     {Delay: time.Millisecond},
		"batched":     {Ordered: true, Workers: 8},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := openHeldStream(t, runtime.Commit)
			h.batched = cfg.Ordered
			ids := []evtlog.ID{h.add(), h.add(), h.add()}
			c := h.consume(cfg)
			h.expectWait(c)

			// Neither a pause nor a stop waits for the archive, or uses an attempt.
			h.check(c.Group().Pause(wait.Context(t)))
			h.check(c.Group().Resume(wait.Context(t)))
			h.expectWait(c)
			h.check(c.Stop(wait.Context(t)))
			c = h.consume(cfg)
			h.expectWait(c)

			h.release()
			h.expectFirstAttempts(ids...)
			h.check(c.Drain(wait.Context(t)))
			wait.For(t, "health", func() bool { return h.rt.Health().OK() })
		})
	}
}

func TestHandlerSkipsARecordThatIsLostWhileItWaitsForTheArchive(t *testing.T) {
	t.Parallel()
	for _, ordered := range []bool{false, true} {
		t.Run(fmt.Sprint("ordered=", ordered), func(t *testing.T) {
			t.Parallel()
			h := openHeldStream(t, runtime.Commit)
			first := h.add()
			wait.Receive(t, "the append to the archive", h.holding.Done())
			lost, last := h.add(), h.add()
			c := h.consume(runtime.ConsumerConfig{Ordered: ordered})
			h.expectWait(c)
			h.server.Do("XDEL", h.Name().Key(), lost.Entry())
			h.server.Do("XGROUP", "DESTROY", h.Name().Key(), redislog.MarkerGroup) // a loss ends the epoch
			h.release()
			h.expectFirstAttempts(first, last)
			h.check(c.Drain(wait.Context(t)))
			if stats := c.Stats(); stats.Failed+stats.Dead > 0 {
				t.Errorf("stats: %+v", stats)
			}
		})
	}
}

func TestArchivedRecordDoesNotWaitForALaterOneOfItsRead(t *testing.T) {
	t.Parallel()
	h := openHeldStream(t, runtime.Commit)
	archived, err := h.Append(wait.Context(t), evtlog.F("fits", "1"))
	h.check(err)
	h.check(h.ArchiveAndTrim(wait.Context(t))) // publishes the watermark
	later := h.add()
	c := h.consume(runtime.ConsumerConfig{})
	h.expectFirstAttempts(archived)
	h.expectWait(c)
	h.release()
	h.expectFirstAttempts(later)
}

func TestHandlerDoesNotWaitForTheArchiveWithoutCommit(t *testing.T) {
	t.Parallel()
	h := openHeldStream(t, runtime.Batch(10))
	h.consume(runtime.ConsumerConfig{})
	h.expectFirstAttempts(h.add())
}
