package history

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestHistoryActorRecoversSoonAfterLongRedisOutage(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	k := historyActor{stream: lifecycle.Stream{Redis: client.Log("q/s")}, interval: time.Hour, failures: 100}
	k.lease = lease.New(k.stream.Redis.Lease(name), lease.Config{})
	srv.Kill()
	if delay, err := k.runCycle(t.Context()); err == nil || delay > 5*time.Second {
		t.Errorf("the next pass is in %s, after the error %v", delay, err)
	}
}
