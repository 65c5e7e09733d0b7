package runtime_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// watched is a connection that calls a function before it sends a command which
// contains some bytes.
type watched struct {
	net.Conn
	words []byte
	first func()
}

func (w watched) Write(b []byte) (int, error) {
	if bytes.Contains(b, w.words) {
		w.first()
	}
	return w.Conn.Write(b)
}

// A handler that is at work while its own group is not checked yet appends to a
// stream that was checked already: the drain waits for that record, too.
func TestDrainLooksAgainAtWhatItHasSeen(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	writer := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}, {Name: "q/made"}},
	})
	work := writer.Stream("q/s")
	made := writer.Stream("q/made")
	running, release, accept := make(chan struct{}), make(chan struct{}), make(chan struct{})
	live := liveLog(t, srv)
	// The group of q/s is asked for: its handler ends now, and its work is done.
	finish := sync.OnceFunc(func() {
		close(release)
		wait.For(t, "q/s is done", func() bool { done, err := fixture.CaughtUp(bounded(t), live, "work"); return done && err == nil })
	})
	armed := false
	var mu sync.Mutex
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL(), Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
			return watched{conn, []byte("GROUPS\r\n$16\r\nemq:{q}:stream:s\r\n"), func() {
				mu.Lock()
				defer mu.Unlock()
				if armed {
					finish()
				}
			}}, err
		}},
		Node: 1,
		Consumers: []fixture.Consumer{{
			Stream: "q/made", Group: "made", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(ctx context.Context, _ evtlog.Delivery) error {
				select {
				case <-accept:
					return nil
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			},
		}, {
			Stream: "q/s", Group: "work", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(ctx context.Context, d evtlog.Delivery) error {
				close(running)
				<-release
				_, err := made.Append(ctx, evtlog.F("work", d.ID.String()))
				return err
			},
		}},
	})
	if _, err := work.Append(bounded(t)); err != nil {
		t.Fatal(err)
	}
	<-running
	mu.Lock()
	armed = true
	mu.Unlock()
	impatient, cancel := context.WithTimeout(bounded(t), time.Second)
	defer cancel()
	if err := rt.Drain(impatient); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("drained (%v) while a record of q/made is being handled", err)
	}
	close(accept)
	if err := rt.Drain(bounded(t)); err != nil {
		t.Error(err)
	}
}
