package upkeep

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestKeeperRecoversSoonAfterALongOutageOfRedis(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	k := keeper{streams: []Stream{{Redis: client.Log("q/s")}}, every: time.Hour, owner: "a", failures: 100}
	srv.Kill()
	if pause, err := k.pass(t.Context()); err == nil || pause > 5*time.Second {
		t.Errorf("the next pass is in %s, after the error %v", pause, err)
	}
}
