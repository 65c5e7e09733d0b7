package publisher

import (
	"context"
	"io"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// delayedConn reports a broken connection on Flush, but keeps the commands as if they were delayed
// in the network.
type delayedConn struct {
	conn
	flushed *conn // the connection of the start may close without a flush
}

func (c delayedConn) Flush() error { *c.flushed = c.conn; return io.ErrUnexpectedEOF }
func (delayedConn) Close() error   { return nil }

// nextConn delivers the delayed commands at the worst moment, just after the lookup has found no
// record.
type nextConn struct {
	conn
	delayed conn
}

func (c nextConn) AppendAtomic(a *redislog.AtomicRequest, v redislog.Verification, newestAtConnect evtid.ID) {
	_ = c.delayed.Flush()
	_, _ = c.delayed.ReceiveAtomic(&redislog.AtomicRequest{})
	c.conn.AppendAtomic(a, v, newestAtConnect)
}

func TestDelayedAtomicAppendIsFenced(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	client, err := redislog.Open(ctx, redislog.Config{URL: redistest.Start(t).URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	log := client.Log("q/s")
	var first conn
	p := newPublisher(Config{Strict: true}, log.Stream(), func(ctx context.Context) (conn, error) {
		c, err := dialLog(log)(ctx)
		if first != nil {
			return nextConn{c, first}, err
		}
		return delayedConn{c, &first}, err
	}, nil)
	run(t, p)
	result, err := p.AppendAtomic(ctx, &redislog.AtomicRequest{Records: make([]evtlog.Record, 2)}, nil)
	if info, _ := log.Info(ctx); err != nil || info.Length != 2 || info.Newest != result.ID || p.Stats().Reconnects != 1 {
		t.Errorf("%s, %v; the stream is %+v, the publisher %+v", result.ID, err, info, p.Stats())
	}
}
