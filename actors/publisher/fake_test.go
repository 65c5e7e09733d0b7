package publisher

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// fakeStream is an in-memory stream with hooks that let a test break connections, reject records
// and delay replies.
type fakeStream struct {
	mu      sync.Mutex
	records []evtlog.Record
	top     evtid.ID
	// onFlush is called for each flush. If it returns an error, the connection breaks: after the
	// commands are executed if after is true, and otherwise before.
	onFlush func() (err error, after bool)
	// reject returns the error with which to reject an append, or nil to accept the append.
	reject func(id evtid.ID) error
	// onDial is called at each connection, with mu held. dials counts them.
	onDial func()
	dials  int
	// slow reports that the reply takes longer than a direct write waits.
	slow func() bool
	// ahead is how far the server's clock is ahead.
	ahead     atomic.Int64
	published [][]byte
}

func (f *fakeStream) dial(context.Context) (conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dials++
	if f.onDial != nil {
		f.onDial()
	}
	return &fakeConn{f: f}, nil
}

// withLock calls do while holding f.mu.
func (f *fakeStream) withLock(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fakeStream) all() []evtlog.Record {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.records)
}

// write appends a record without any check. The caller must hold f.mu.
func (f *fakeStream) write(id evtid.ID, fields ...evtlog.Field) {
	f.top, f.records = id, append(f.records, evtlog.Record{ID: id, Fields: fields})
}

func (f *fakeStream) now() time.Time { return time.Now().Add(time.Duration(f.ahead.Load())) }

// fakeConn executes at Flush and replies from memory.
type fakeConn struct {
	conn // atomic appends are tested on a real server

	f       *fakeStream
	pending []func() (int64, error)
	replies []error
	numbers []int64
	broken  error
}

var errBroken = &redislog.ConnError{Op: "XADD", Addr: "fake", Err: errors.New("broken by the test")}

func (c *fakeConn) Append(id evtid.ID, fields []evtlog.Field) {
	fields = slices.Clone(fields)
	c.pending = append(c.pending, func() (int64, error) {
		if c.f.reject != nil {
			if err := c.f.reject(id); err != nil {
				return 0, err
			}
		}
		if !c.f.top.Less(id) {
			return 0, &evtlog.NonMonotonicError{ID: id}
		}
		c.f.write(id, fields...)
		return 0, nil
	})
}

func (c *fakeConn) Publish(payload []byte) {
	payload = slices.Clone(payload)
	c.pending = append(c.pending, func() (int64, error) {
		c.f.published = append(c.f.published, payload)
		return 1, nil
	})
}

func (c *fakeConn) Time() {
	c.pending = append(c.pending, func() (int64, error) { return c.f.now().UnixMicro(), nil })
}

func (c *fakeConn) Flush() error {
	var after bool
	if c.f.onFlush != nil {
		c.broken, after = c.f.onFlush()
		if c.broken != nil && !after {
			return c.broken
		}
	}
	c.f.mu.Lock()
	defer c.f.mu.Unlock()
	for _, execute := range c.pending {
		n, err := execute()
		c.numbers, c.replies = append(c.numbers, n), append(c.replies, err)
	}
	c.pending = c.pending[:0]
	return nil
}

func (c *fakeConn) Await(time.Duration) bool {
	return c.broken == nil && (c.f.slow == nil || !c.f.slow()) && len(c.replies) > 0 && c.replies[0] == nil
}

func (c *fakeConn) reply() (int64, error) {
	if c.broken != nil {
		return 0, c.broken
	}
	n, err := c.numbers[0], c.replies[0]
	c.numbers, c.replies = c.numbers[1:], c.replies[1:]
	return n, err
}

func (c *fakeConn) ReceiveAppend(evtid.ID) error {
	_, err := c.reply()
	return err
}

func (c *fakeConn) ReceiveInt() (int64, error) { return c.reply() }

func (c *fakeConn) ReceiveTime() (time.Time, error) {
	us, err := c.reply()
	return time.UnixMicro(us), err
}

func (c *fakeConn) Lookup(ids ...evtid.ID) (redislog.Lookup, error) {
	if len(c.replies) > 0 || len(c.pending) > 0 {
		panic("a lookup while replies are outstanding")
	}
	c.f.mu.Lock()
	defer c.f.mu.Unlock()
	lookup := redislog.Lookup{Time: c.f.now(), Top: c.f.top, Found: make([]evtlog.Record, len(ids))}
	if len(c.f.records) > 0 {
		lookup.First = c.f.records[0].ID
	}
	for i, id := range ids {
		at, ok := slices.BinarySearchFunc(c.f.records, id, func(r evtlog.Record, id evtid.ID) int { return r.ID.Compare(id) })
		if ok {
			lookup.Found[i] = c.f.records[at]
		}
	}
	return lookup, c.broken
}

func (*fakeConn) Epoch() string { return "" }

func (*fakeConn) Probe() error { return nil }

func (c *fakeConn) Close() error { return nil }

var feedName = evtlog.StreamName("cm/feed")

// newFakePublisher returns a publisher that appends to f and never becomes idle.
func newFakePublisher(t testing.TB, f *fakeStream, cfg Config) *Publisher {
	t.Helper()
	return newPublisher(cfg, feedName, f.dial, nil).IdleAfter(Never)
}

// For the tests outside the package.
const (
	Never               = 200 * 365 * 24 * time.Hour
	PerRecord, PerField = recordOverhead, fieldOverhead
)

func (p *Publisher) IdleAfter(d time.Duration) *Publisher {
	p.idleTimeout = d
	return p
}

// run runs the actor until stop is called or the test ends.
func run(t testing.TB, p *Publisher) (stop func()) {
	t.Helper()
	system := supervise.NewSystem(supervise.Config{Policy: supervise.Policy{Min: 1, Max: 1, MaxRestarts: 1e6}})
	stop = func() { _ = system.Stop(context.Background()) }
	t.Cleanup(stop)
	if err := system.Start(wait.Context(t), p.Spec()); err != nil {
		t.Fatal(err)
	}
	return stop
}
