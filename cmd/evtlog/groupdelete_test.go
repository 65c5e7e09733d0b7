package main

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestGroupDeleteLeavesNoKey(t *testing.T) {
	t.Parallel()
	srv, stream := redistest.Start(t), evtlog.StreamName("q/s")
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for _, group := range []string{"g", "broken"} {
		if _, err := client.Log(stream).CreateGroup(t.Context(), group, redislog.NewAbove(evtid.ID{})); err != nil {
			t.Fatal(err)
		}
	}
	srv.Do("SADD", stream.Paused(), "g")
	srv.Do("XGROUP", "SETID", stream.Key(), "broken", "9223372036854775807-0")
	srv.Do("DEL", stream.Late("broken"))
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	for _, c := range []struct {
		group, flag string
		want        int
	}{{"g", "--yes=false", exitUsage}, {"g", "--dry-run", exitOK}, {"g", "--yes", exitOK}, {"g", "--yes", exitNotFound}, {"broken", "--yes", exitOK}} {
		if code, _, stderr := cli(t, "", "group", "delete", "q/s", c.group, c.flag, "--redis", srv.URL()); code != c.want {
			t.Errorf("%s %s: exit %d, want %d: %s", c.group, c.flag, code, c.want, stderr)
		}
	}
	if keys := srv.List("KEYS", stream.Key()+":*"); len(keys) > 0 {
		t.Errorf("these keys remain: %v", keys)
	}
}
