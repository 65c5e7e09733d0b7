package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// A process receives SIGTERM during a two-second handler that ignores its context. The process must
// acknowledge the handled records and exit cleanly, so that its successor receives only the
// remaining records.
func TestSIGTERMLetsHandlerFinish(t *testing.T) {
	t.Parallel()
	const records, slow = 10, 4
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	live := openRedisLog(t, srv)
	var ids []evtid.ID
	for i := range records {
		fields := []evtlog.Field{evtlog.F("v", fmt.Sprint(i))}
		if i == slow {
			fields = append(fields, evtlog.F(fieldWork, "2s"), evtlog.F(fieldIgnoreCancel, "1"))
		}
		id, err := log.Append(testContext(t), fields...)
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	h := newHistory(time.Second, "g")
	begun := make(chan struct{})
	cfg := consumerProcessConfig{URL: srv.URL(), Name: "m", Node: 2, Groups: []string{"g"}, MinIdle: time.Second, Block: 100 * time.Millisecond}
	first := startConsumerProcess(t, cfg, func(p *consumerProcess, words []string) {
		h.recordLine(p, words)
		if words[0] == lineBegin {
			close(begun)
		}
	})
	wait.Receive(t, "the slow handler", begun)
	first.terminate()
	if n := h.handledBy("g"); n != slow+1 {
		t.Errorf("%d records were handled until the end of the process, want %d", n, slow+1)
	}
	if n := pendingCount(t, live); n != records-slow-1 {
		t.Errorf("%d entries are pending after the stop, want the %d that were not handled", n, records-slow-1)
	}

	second := startConsumerProcess(t, cfg, h.recordLine)
	wait.For(t, "the successor to handle the rest", func() bool {
		return h.handledBy("g") == records && pendingCount(t, live) == 0
	})
	second.terminate()
	f := h.check(t, "g", ids, false)
	if f.redeliveries != 0 {
		t.Errorf("%d records were handed out again", f.redeliveries)
	}
}

func pendingCount(t *testing.T, live *redislog.Log) int64 {
	t.Helper()
	pending, err := live.Group("g").Pending(testContext(t), evtid.ID{}, 100_000, "", 0)
	if err != nil {
		t.Fatal(err)
	}
	return int64(len(pending))
}
