package runtime

import (
	"context"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// startWithStream starts a Redis server and a runtime, and opens s as q/s.
func startWithStream(t *testing.T, s StreamConfig) (*redistest.Server, *Runtime, *Stream) {
	t.Helper()
	srv := redistest.Start(t)
	rt := startOnServer(t, srv, s)
	return srv, rt, rt.Stream("q/s")
}

// startOnServer starts a runtime, and opens s as q/s.
func startOnServer(t *testing.T, srv *redistest.Server, s StreamConfig) *Runtime {
	t.Helper()
	rt, err := Start(t.Context(), Config{Redis: Redis{URL: srv.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	s.Name = "q/s"
	if _, err := rt.Open(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	return rt
}

func appendOne(t *testing.T, log *Stream) evtid.ID {
	t.Helper()
	id, err := log.Append(t.Context(), evtlog.F("n", "1"))
	if err != nil {
		t.Fatal(err)
	}
	return id
}
