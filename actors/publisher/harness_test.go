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

// fixed is a writer number that needs no reservation.
type fixed int

func (n fixed) Reserve(now int64) (int, int64, bool) { return int(n), now, true }
func (n fixed) Renew(context.Context) error          { return nil }

// bench is one publisher under supervision.
type bench struct {
	*publisher.Publisher
	system *supervise.System
	log    *redislog.Log
	journal
}

// start runs a publisher that takes a reply for lost after a second, until the end of the test.
func start(t testing.TB, url string, cfg publisher.Config, arch archive.Archive) *bench {
	t.Helper()
	b := benchOn(t, clientWithTimeout(t, url, time.Second), cfg, arch)
	b.run(t, b.Spec())
	return b
}

func benchOn(t testing.TB, c *redislog.Client, cfg publisher.Config, arch archive.Archive) *bench {
	t.Helper()
	b := &bench{}
	cfg.Observer = b.observe
	b.log = c.Log(feedStream(t))
	b.Publisher = publisher.New(cfg, b.log, arch).IdleAfter(publisher.Never)
	b.system = supervise.NewSystem(supervise.Config{Observer: b.observe})
	return b
}

func (b *bench) run(t testing.TB, spec supervise.Spec) *supervise.Component {
	t.Helper()
	t.Cleanup(func() { _ = b.system.Stop(wait.Context(t)) })
	started, err := b.system.Root().Start(wait.Context(t), spec)
	if err != nil {
		t.Fatal(err)
	}
	return started[0]
}

// running runs a publisher that keeps its connection, however long the server pauses.
func running(t testing.TB, s *redistest.Server, cfg publisher.Config) *bench {
	t.Helper()
	b := benchOn(t, client(t, s.URL()), cfg, nil)
	b.run(t, b.Spec())
	return b
}

func (b *bench) stop(t testing.TB) {
	t.Helper()
	if err := b.system.Stop(wait.Context(t)); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// journal keeps the events.
type journal struct {
	mu     sync.Mutex
	events []notice.Notice
}

func (j *journal) observe(e notice.Notice) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.events = append(j.events, e)
}

// seen returns the events of one type.
func seen[E notice.Notice](j *journal) []E {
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

// stored reads the whole live stream.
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
