package redisconn

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gomodule/redigo/redis"
	"go.uber.org/goleak"

	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// openAt opens a client and closes it at the end of the test.
func openAt(t testing.TB, cfg Config) *Client {
	t.Helper()
	cfg.DialTimeout, cfg.CommandTimeout = cmp.Or(cfg.DialTimeout, wait.Timeout), cmp.Or(cfg.CommandTimeout, wait.Timeout)
	c, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func borrow(t *testing.T, c *Client) (used *Conn, err error) {
	err = c.With(t.Context(), "k", "test", func(conn *Conn) error {
		used = conn
		return ping(conn)
	})
	return used, err
}

func TestIdleConnectionsAreChecked(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	c := openAt(t, withLongTimeouts(srv.URL()))
	conn, _ := borrow(t, c)
	usable := func(idle time.Duration) bool {
		return c.pool(srv.Addr).check(t.Context(), conn, time.Now().Add(-idle)) == nil
	}
	if !usable(pingAfterIdle) {
		t.Error("a sound connection is replaced")
	}
	srv.Do("CLIENT", "KILL", "TYPE", "normal")
	if !usable(0) || usable(pingAfterIdle) {
		t.Error("want a PING after pingAfterIdle, and only then")
	}
}

func TestRestartFailsOneCallAndIsCounted(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	c := openAt(t, withLongTimeouts(srv.URL()))
	for restarts, fault := range []func(){func() { srv.Do("CLIENT", "KILL", "TYPE", "normal") }, func() { srv.Stop(); srv.Restart() }} {
		_ = c.With(t.Context(), "k", "first", func(*Conn) error { return c.With(t.Context(), "k", "second", ping) })
		fault()
		_, first := borrow(t, c)
		if _, second := borrow(t, c); first == nil || second != nil || c.Restarts() != int64(1+restarts) {
			t.Errorf("%v, then %v; %d servers after %d restarts", first, second, c.Restarts(), restarts)
		}
	}
}

func TestSteadyLoadDialsNoMoreThanPoolSize(t *testing.T) {
	t.Parallel()
	proxy := faultproxy.Start(t, redistest.Start(t).Addr)
	c := openAt(t, withLongTimeouts(proxy.URL()))
	for range 5 {
		var callers sync.WaitGroup
		for range 200 {
			callers.Go(func() { _, _ = borrow(t, c) })
		}
		callers.Wait()
	}
	if n := proxy.Accepted(); n > DefaultPoolSize {
		t.Errorf("%d connections were made", n)
	}
}

func TestPoolWaits(t *testing.T) {
	t.Parallel()
	c := openAt(t, Config{URL: redistest.Start(t).URL(), PoolSize: 1})
	err := c.With(t.Context(), "k", "holder", func(*Conn) error {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Millisecond)
		defer cancel()
		return c.With(ctx, "k", "waiter", ping)
	})
	if _, after := borrow(t, c); !errors.Is(err, context.DeadlineExceeded) || after != nil {
		t.Errorf("%v, then %v", err, after)
	}
}

// An idle subscription stays open, but fails after two ping intervals without a reply.
func TestReceivePings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go func() {
			commands, pong := redis.NewConn(far, 0, 0), "*2\r\n+pong\r\n+\r\n"
			for _, reply := range []string{"+OK\r\n", "*3\r\n+subscribe\r\n+c\r\n:1\r\n", pong, pong} {
				_, _ = commands.Receive()
				_, _ = io.WriteString(far, reply)
			}
			_, _ = io.Copy(io.Discard, far)
		}()
		cfg := Config{Dialer: func(context.Context, string, string) (net.Conn, error) { return near, nil }}
		c := &Client{cfg: cfg.withDefaults(), topology: newTopology(endpoint{seeds: []string{"a"}}), pools: map[string]*pool{}}
		s, err := c.Subscribe(t.Context(), "c", "test")
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		for range 2 { // the error is final
			if _, err := s.Receive(t.Context()); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != 4*pingInterval {
				t.Errorf("%v after %s of simulated time", err, time.Since(began))
			}
		}
	})
}

// cancellingConn cancels a context as soon as a reply has arrived.
type cancellingConn struct {
	net.Conn
	cancel context.CancelFunc
}

func (c cancellingConn) Read(p []byte) (int, error) {
	defer c.cancel()
	return c.Conn.Read(p)
}

func TestDialReportsCancellationAfterLastReply(t *testing.T) {
	t.Parallel()
	type cancelKey struct{}
	cfg := withLongTimeouts(redistest.Start(t).URL())
	cfg.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if cancel, ok := ctx.Value(cancelKey{}).(context.CancelFunc); ok {
			return cancellingConn{conn, cancel}, err
		}
		return conn, err
	}
	c := openAt(t, cfg)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := c.Dial(context.WithValue(ctx, cancelKey{}, cancel), "k", "test")
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
}
