package settings

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/supervisetest"
	"github.com/evtlog/evtlog/notice"
)

func TestSettingsChanged(t *testing.T) {
	came := func(s string) notice.ServerWarning { return notice.ServerWarning{Warning: s} }
	went := func(s string) notice.ServerWarning { return notice.ServerWarning{Warning: s, Cleared: true} }
	for _, c := range []struct {
		what        string
		before, now []string
		want        []notice.ServerWarning
	}{
		{what: "all is well"},
		{what: "found at the start", now: []string{"a", "b"}, want: []notice.ServerWarning{came("a"), came("b")}},
		{what: "nothing has changed", before: []string{"a", "b"}, now: []string{"b", "a"}},
		{what: "another policy", before: []string{"a", "b"}, now: []string{"b", "c"}, want: []notice.ServerWarning{went("a"), came("c")}},
		{what: "corrected", before: []string{"a"}, want: []notice.ServerWarning{went("a")}},
	} {
		if got := settingsChanged(c.before, c.now); !slices.Equal(got, c.want) {
			t.Errorf("%s: %+v, want %+v", c.what, got, c.want)
		}
	}
}

// fastSettings returns a component that checks the server's settings every 5 ms.
func fastSettings(t *testing.T, srv *redistest.Server, observer notice.Observer) *Checker {
	t.Helper()
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return &Checker{servers: client.Servers, interval: 5 * time.Millisecond, observer: observer, log: slog.New(slog.DiscardHandler)}
}

// An unsafe eviction policy that is set at run time is reported once, and once more when it is
// corrected.
func TestEvictionPolicyChangeIsReported(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--maxmemory", "100mb")
	notices := make(chan notice.ServerWarning, 100)
	s := fastSettings(t, srv, func(e notice.Notice) {
		if w, ok := e.(notice.ServerWarning); ok && strings.Contains(w.Warning, "maxmemory-policy") {
			notices <- w
		}
	})
	looks := make(chan struct{})
	servers := s.servers
	s.servers = func(ctx context.Context) ([]redislog.ServerInfo, error) {
		select {
		case looks <- struct{}{}:
		case <-ctx.Done():
		}
		return servers(ctx)
	}
	system := supervise.NewSystem(supervise.Config{})
	go system.Start(t.Context(), s.Spec())
	<-looks
	srv.Do("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	for range 5 {
		<-looks
	}
	srv.Do("CONFIG", "SET", "maxmemory-policy", "noeviction")
	for range 5 {
		<-looks
	}
	if err := system.Stop(t.Context()); err != nil {
		t.Error(err)
	}
	close(notices)
	var got []notice.ServerWarning
	for e := range notices {
		got = append(got, e)
	}
	if len(got) != 2 || got[0].Cleared || !got[1].Cleared || got[0].Warning != got[1].Warning || !strings.Contains(got[0].Warning, "allkeys-lru") {
		t.Errorf("reported %+v; want the policy once, and once that it went", got)
	}
}

// A hosted server may reject CONFIG. Its eviction policy is read from INFO.
func TestEvictionPolicyIsReadWithoutCONFIG(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru", "--rename-command", "CONFIG", "")
	list, err := fastSettings(t, srv, nil).servers(t.Context())
	if err != nil || len(list) != 1 || list[0].MaxMemoryPolicy != "allkeys-lru" || list[0].MaxMemory != 100<<20 {
		t.Errorf("%+v, %v", list, err)
	}
}

// A check that is interrupted by Stop must not be logged as a failure to read the settings.
func TestSettingsAreSilentOnAStop(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	looking := make(chan struct{})
	s := &Checker{interval: time.Hour, log: slog.New(slog.NewTextHandler(&text, nil)), servers: func(ctx context.Context) ([]redislog.ServerInfo, error) {
		close(looking)
		<-ctx.Done()
		return nil, &redislog.ConnError{Op: "info", Err: context.Cause(ctx)}
	}}
	ctx, stop := context.WithCancelCause(t.Context())
	ended := make(chan error, 1)
	go func() { s.check(ctx); close(ended) }()
	<-looking
	stop(evtlog.ErrStopped)
	if err := <-ended; err != nil || text.Len() > 0 {
		t.Errorf("%v, logged %s", err, &text)
	}
}

func TestSettingsCheckerStartsAndStops(t *testing.T) {
	srv := redistest.Start(t)
	supervisetest.StressRunner(t, func() supervise.Spec { return fastSettings(t, srv, nil).Spec() })
}
