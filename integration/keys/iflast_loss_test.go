package keys_test

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// conditionHook is a connection that calls before whenever it is about to send an append with IfLast.
type conditionHook struct {
	net.Conn
	before func()
}

func (c conditionHook) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("\r\nIF\r\n")) {
		c.before()
	}
	return c.Conn.Write(p)
}

// A new connection reads the key's last ID from the whole log, and then sends the append a second time.
func TestIfLastFailsIfTheLastRecordIsLostAfterItWasRead(t *testing.T) {
	t.Parallel()
	for scenario, laterRecords := range map[string]int{"the stream stays empty": 0, "another process appends": 1} {
		t.Run(scenario, func(t *testing.T) {
			t.Parallel()
			srv := redistest.Start(t)
			other := open(t, srv.URL(), runtime.StreamConfig{})
			last := put(t, other, "ada")
			var attempts atomic.Int64
			deleteStream := func() {
				attempt := attempts.Add(1)
				if attempt == 2 {
					srv.Do("DEL", name.Key())
					add(t, other, laterRecords)
				}
			}
			dial := func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, address)
				return conditionHook{conn, deleteStream}, err
			}
			redis := runtime.Redis{URL: srv.URL(), Dialer: dial, DialTimeout: time.Hour, CommandTimeout: time.Hour}
			rt, err := runtime.Start(wait.Context(t), runtime.Config{Redis: redis, Logger: slog.New(slog.DiscardHandler)})
			check(t, err)
			defer rt.Stop(context.Background())
			s, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: name})
			check(t, err)
			wantConflict(t, s.Key("ada"), last, none)
		})
	}
}
