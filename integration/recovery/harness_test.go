// Package recovery tests the recovery procedure with real servers: in each Redis topology, with
// archive nodes, during an erasure, and with a process that is killed at each step.
package recovery

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const payments evtlog.StreamName = "bank/payments"

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// lateArchive can let a write time out and deliver it later, as a slow network does.
type lateArchive struct {
	archive.Archive
	// While slow is set, writes to the stream fail, and the first one is kept in delayed.
	slow    atomic.Bool
	delayed atomic.Pointer[delayedWrite]
}

type delayedWrite struct {
	prev    evtlog.ID
	records []evtlog.Record
}

func (a *lateArchive) Append(ctx context.Context, s evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if s == payments && a.slow.Load() {
		a.delayed.CompareAndSwap(nil, &delayedWrite{prev, slices.Clone(records)})
		return evtlog.ID{}, context.DeadlineExceeded
	}
	return a.Archive.Append(ctx, s, prev, records)
}

func (a *lateArchive) awaitDelayed(t *testing.T) {
	t.Helper()
	wait.For(t, "a write to the archive", func() bool { return a.delayed.Load() != nil })
}

// deliver stores the delayed write, and returns the ID of its last record.
func (a *lateArchive) deliver(t *testing.T) evtlog.ID {
	t.Helper()
	write := a.delayed.Load()
	id, err := a.Archive.Append(wait.Context(t), payments, write.prev, write.records)
	check(t, err)
	a.slow.Store(false)
	return id
}

// process is a runtime with one open stream.
type process struct {
	*runtime.Stream
	t  *testing.T
	rt *runtime.Runtime

	mu      sync.Mutex
	notices []notice.Notice
	// handled contains the IDs that the consumer has received, without redeliveries.
	handled []evtlog.ID
}

func startRuntime(t *testing.T, redis runtime.Redis) *process {
	t.Helper()
	p := &process{t: t}
	var err error
	p.rt, err = runtime.Start(wait.Context(t), runtime.Config{
		Redis: redis, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Observer: func(n notice.Notice) {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.notices = append(p.notices, n)
		},
	})
	check(t, err)
	t.Cleanup(p.stop)
	return p
}

func (p *process) open(cfg runtime.StreamConfig) (err error) {
	cfg.Name = cmp.Or(cfg.Name, payments)
	p.Stream, err = p.rt.Open(wait.Context(p.t), cfg)
	return err
}

func start(t *testing.T, url string, cfg runtime.StreamConfig) *process {
	t.Helper()
	p := startRuntime(t, runtime.Redis{URL: url})
	check(t, p.open(cfg))
	return p
}

// stop ignores the error, because some tests stop a process that cannot archive.
func (p *process) stop() { p.rt.Stop(context.Background()) }

func (p *process) tryPay(ctx context.Context, request string) (evtlog.ID, error) {
	id, _, err := p.Key(request).AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: request}, []evtlog.Field{evtlog.F("data", "100")})
	return id, err
}

// pay retries a payment with its idempotency key until the payment is acknowledged.
func (p *process) pay(request string) (id evtlog.ID) {
	p.t.Helper()
	wait.For(p.t, "the payment "+request, func() bool {
		var err error
		id, err = p.tryPay(wait.Context(p.t), request)
		return err == nil
	})
	return id
}

// payOnlyInRedis sends a payment until Redis has accepted it, and does not wait for the archive.
func (p *process) payOnlyInRedis(request string) {
	p.t.Helper()
	accepted := p.Admin().Stats().Appended
	ctx, giveUp := context.WithCancel(p.t.Context())
	var client sync.WaitGroup
	defer client.Wait()
	defer giveUp()
	client.Go(func() {
		for ctx.Err() == nil && p.Admin().Stats().Appended == accepted {
			p.tryPay(ctx, request)
		}
	})
	wait.For(p.t, "Redis to accept the payment", func() bool { return p.Admin().Stats().Appended > accepted })
}

func (p *process) consume() *runtime.Consumer {
	p.t.Helper()
	return evtlogtest.Consume(p.t, p.Group("credit"), func(_ context.Context, d evtlog.Delivery) error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if !slices.Contains(p.handled, d.ID) {
			p.handled = append(p.handled, d.ID)
		}
		return nil
	}, runtime.ConsumerConfig{Name: "c", Block: 20 * time.Millisecond})
}

// expectHandled waits for the last ID, and fails unless the consumer has received exactly these IDs.
func (p *process) expectHandled(want ...evtlog.ID) {
	p.t.Helper()
	var got []evtlog.ID
	wait.For(p.t, "the consumer", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		got = slices.Clone(p.handled)
		return slices.Contains(got, want[len(want)-1])
	})
	if !slices.Equal(got, want) {
		p.t.Errorf("the consumer received %v, want %v", got, want)
	}
}

func (p *process) expectLog(want ...evtlog.ID) {
	p.t.Helper()
	var got []evtlog.ID
	for _, r := range evtlogtest.Records(p.t, p.Stream) {
		got = append(got, r.ID)
	}
	if !slices.Equal(got, want) {
		p.t.Errorf("the log contains %v, want %v", got, want)
	}
}

func noticesOf[N notice.Notice](p *process) (found []N) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, n := range p.notices {
		if n, ok := n.(N); ok {
			found = append(found, n)
		}
	}
	return found
}

// intercepted returns the configuration of connections that call before ahead of each request.
func intercepted(url string, before func(request []byte)) runtime.Redis {
	return runtime.Redis{URL: url, Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return interceptedConn{conn, before}, err
	}}
}

type interceptedConn struct {
	net.Conn
	before func([]byte)
}

func (c interceptedConn) Write(request []byte) (int, error) {
	c.before(request)
	return c.Conn.Write(request)
}
