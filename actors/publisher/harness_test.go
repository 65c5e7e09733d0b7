package publisher_test

import (
	"context"
	"errors"
	"os"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func feedStream(testing.TB) evtlog.StreamName { return "cm/feed" }

// client opens a client that is closed at the end of the test.
func client(t testing.TB, url string) *redislog.Client {
	t.Helper()
	return clientWithTimeout(t, url, wait.Timeout)
}

func clientWithTimeout(t testing.TB, url string, timeout time.Duration) *redislog.Client {
	t.Helper()
	var c *redislog.Client
	var err error
	wait.For(t, "a reply within the timeout, which can be short", func() bool {
		c, err = redislog.Open(wait.Context(t), redislog.Config{URL: url, CommandTimeout: timeout})
		return !errors.Is(err, os.ErrDeadlineExceeded)
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// fixedNumber is a writer number that needs no reservation.
type fixedNumber int

func (n fixedNumber) Reserve(now int64) (int, int64, bool) { return int(n), now, true }
func (n fixedNumber) Renew(context.Context) error          { return nil }

// fixture is a supervised publisher, together with the notices that it has emitted.
type fixture struct {
	*publisher.Publisher
	system *supervise.System
	log    *redislog.Log
	journal
}

// start runs a publisher with a one-second command timeout until the test ends.
func start(t testing.TB, url string, cfg publisher.Config, arch archive.Archive) *fixture {
	t.Helper()
	b := newFixture(t, clientWithTimeout(t, url, time.Second), cfg, arch)
	b.run(t, b.Spec())
	return b
}

func newFixture(t testing.TB, c *redislog.Client, cfg publisher.Config, arch archive.Archive) *fixture {
	t.Helper()
	b := &fixture{}
	cfg.Observer = b.observe
	b.log = c.Log(feedStream(t))
	if arch != nil {
		b.log = c.ArchivedLog(feedStream(t))
		beginEpoch(t, b.log)
	}
	b.Publisher = publisher.New(cfg, b.log, arch).IdleAfter(publisher.Never)
	b.system = supervise.NewSystem(supervise.Config{Observer: b.observe})
	return b
}

// beginEpoch makes a new stream ready, as its first recovery would.
func beginEpoch(t testing.TB, log *redislog.Log) {
	t.Helper()
	state, err := log.Epoch().Begin(wait.Context(t), redislog.State{Phase: redislog.Missing}, redislog.Checking)
	if err != nil {
		t.Fatal(err)
	}
	if err := log.Epoch().FinishRecovery(wait.Context(t), state, evtid.ID{}, redislog.Settings{}); err != nil {
		t.Fatal(err)
	}
}

func (b *fixture) run(t testing.TB, spec supervise.Spec) *supervise.Component {
	t.Helper()
	t.Cleanup(func() { _ = b.system.Stop(wait.Context(t)) })
	started, err := b.system.Root().Start(wait.Context(t), spec)
	if err != nil {
		t.Fatal(err)
	}
	return started[0]
}

// startWithLongTimeout runs a publisher that keeps its connection while a test pauses Redis.
func startWithLongTimeout(t testing.TB, s *redistest.Server, cfg publisher.Config) *fixture {
	t.Helper()
	b := newFixture(t, client(t, s.URL()), cfg, nil)
	b.run(t, b.Spec())
	return b
}

func (b *fixture) stop(t testing.TB) {
	t.Helper()
	if err := b.system.Stop(wait.Context(t)); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// journal records notices.
type journal struct {
	mu     sync.Mutex
	events []notice.Notice
}

func (j *journal) observe(e notice.Notice) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.events = append(j.events, e)
}

// noticesOf returns the recorded notices of type E.
func noticesOf[E notice.Notice](j *journal) []E {
	j.mu.Lock()
	defer j.mu.Unlock()
	var out []E
	for _, e := range j.events {
		if e, ok := e.(E); ok {
			out = append(out, e)
		}
	}
	return out
}

// stored returns all records that are in Redis.
func stored(t testing.TB, log *redislog.Log) []evtlog.Record {
	t.Helper()
	var all []evtlog.Record
	after := evtid.ID{}
	for {
		page, _, err := log.Page(wait.Context(t), after, evtid.Max, 5000)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, page...)
		if len(page) < 5000 {
			return all
		}
		after = page[len(page)-1].ID
	}
}
