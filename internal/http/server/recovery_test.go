package server

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestServerWithExternalArchiveWaitsForRecovery(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	archiving := configWithStreams(t, redis.URL(), "[{name: a/b, durability: batch:10000}]")
	withoutArchive := func(streams string) Config {
		cfg := configWithStreams(t, redis.URL(), streams)
		cfg.Data, cfg.HTTP.Listen, cfg.Health.Listen = "", "127.0.0.1:0", "127.0.0.1:0"
		return cfg
	}
	first := start(t, archiving)
	wantStatus(t, first, "POST", "/a/b?wait=archive", http.StatusNoContent)
	stop(t, first)
	if _, err := Start(t.Context(), withoutArchive("[{name: a/b}]"), slog.New(slog.DiscardHandler)); !strings.Contains(fmt.Sprint(err), "external_archive") {
		t.Fatalf("a server that does not declare the archive got %v", err)
	}
	wantStatus(t, start(t, withoutArchive("[{name: a/*, read_only: true}]")), "GET", "/a/b", http.StatusOK)

	s := start(t, withoutArchive("[{name: a/b, external_archive: true}]"))
	redis.Do("HDEL", "emq:{a}:stream:b:epoch", "server") // ends the epoch, as a restart would
	wantStatus(t, s, "POST", "/a/b", http.StatusNoContent)
	wait.For(t, "the state recovering", func() bool { return s.rt.Health().State == notice.Recovering })
	probe := httptest.NewRecorder()
	serveReadiness(probe, s.rt)
	if probe.Code != http.StatusOK || !strings.Contains(probe.Body.String(), " recovering") {
		t.Errorf("/readyz: %d %s", probe.Code, probe.Body)
	}
	wantStatus(t, s, "GET", "/a/b", http.StatusServiceUnavailable)
	start(t, archiving)
	wait.For(t, "the end of the recovery", func() bool { return s.rt.Health().OK() })
	wantStatus(t, s, "GET", "/a/b", http.StatusOK)
}
