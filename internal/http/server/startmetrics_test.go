package server

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestMetricsIncludeALossDuringTheStart(t *testing.T) {
	t.Parallel()
	const name = evtlog.StreamName("a/b")
	redis := redistest.Start(t)
	cfg := Config{Redis: Redis{URL: redis.URL()}, Archive: Archive{File: newArchiveFile(t)}, Streams: []Stream{{Name: name, Durability: 10_000}}}
	s := start(t, cfg)
	if _, err := s.rt.Stream(name).Append(t.Context(), evtlog.F("n", "1")); err != nil {
		t.Fatal(err)
	}
	if err := s.Stop(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	redis.Do("FLUSHALL")
	redis.Do("XGROUP", "CREATE", name.Key(), "theirs", "0", "MKSTREAM") // this group misses the archived record

	s = start(t, cfg)
	wait.For(t, "the time of the loss", func() bool {
		_, value, found := strings.Cut(get(t, "http://"+s.health.address+"/metrics"), `evtlog_last_loss_timestamp_seconds{stream="a/b"} `)
		return found && !strings.HasPrefix(value, "0")
	})
}
