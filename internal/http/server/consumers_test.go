package server

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

func withConsumer(t *testing.T, consumer string) (c Config) {
	t.Helper()
	if err := decodeYAML([]byte(`{streams: [{name: q/s}], http: {listen: "127.0.0.1:0"}, health: {listen: off}, consumers: [{`+consumer+`}]}`), &c); err != nil {
		t.Fatal(err)
	}
	return c.withDefaults()
}

func TestConsumersAreChecked(t *testing.T) {
	t.Parallel()
	for consumer, want := range map[string]string{
		`stream: q/t, group: g, push: "http://w"`:                   "not served",
		`stream: q/s, push: "http://w"`:                             "group",
		`stream: q/s, group: g, push: "w:80/hidden"`:                "must be an http://",
		`stream: q/s, group: g, push: "http://w", secret: hidden12`: "openssl",
		`stream: q/s, group: g, push: "http://w", workers: -1`:      "Workers",
	} {
		if _, err := withConsumer(t, consumer).Check(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%s: %v", consumer, err)
		}
	}
}

func TestCheckRejectsDelayLongerThanRecordLifetime(t *testing.T) {
	t.Parallel()
	const hour = timearg.Duration(time.Hour)
	for _, c := range []struct {
		stream   Stream
		archived bool
		want     string
	}{
		{Stream{Expire: hour}, true, "expire after 1h"},
		{Stream{KeepFor: hour}, false, "trimmed after 1h"},
		{Stream{KeepLast: 5}, false, "keeps only 5 records"},
		{Stream{KeepLast: 5, Expire: 2 * hour}, true, ""},
	} {
		cfg := withConsumer(t, `stream: q/s, group: g, push: "http://w", delay: 1h`)
		c.stream.Name = "q/s"
		cfg.Streams = []Stream{c.stream}
		if c.archived {
			cfg.Archive.File = newArchiveFile(t)
		}
		_, err := cfg.Check()
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v; want %q", c.stream, err, c.want)
		}
	}
}

func TestServerPushes(t *testing.T) {
	t.Parallel()
	bodies := make(chan string, 1)
	worker := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		bodies <- string(body)
	}))
	defer worker.Close()
	cfg := withConsumer(t, `stream: q/s, group: g, ordered: true, push: "`+worker.URL+`"`)
	cfg.Redis.URL = redistest.Start(t).URL()
	s, err := Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop(wait.Context(t))
	if _, err := s.rt.Stream("q/s").Append(t.Context(), evtlog.F("key", "ada"), evtlog.F("data", "[1]")); err != nil {
		t.Fatal(err)
	}
	if body := wait.Receive(t, "the push", bodies); !strings.HasSuffix(body, `"key":"ada","data":[1]}`) {
		t.Errorf("the body is %s", body)
	}
}

func TestHealthPortShowsNoKeyAndNoError(t *testing.T) {
	t.Parallel()
	s, err := Start(t.Context(), Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "q/s"}},
		HTTP: HTTP{Listen: "127.0.0.1:0"}, Health: Health{Listen: "127.0.0.1:0"},
	}.withDefaults(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop(wait.Context(t))
	// With room for one failed record, the first failure blocks the group.
	fail := func(context.Context, evtlog.Delivery) error {
		return evtlog.RetryAfter(time.Hour, errors.New("hidden"))
	}
	log := s.rt.Stream("q/s")
	if _, err := log.Group("g").Consume(t.Context(), fail, runtime.ConsumerConfig{Ordered: true, MaxWaiting: 1}); err != nil {
		t.Fatal(err)
	}
	if _, err := log.Key("hidden@example.com").Append(t.Context()); err != nil {
		t.Fatal(err)
	}
	var blocked runtime.Component
	wait.For(t, "a blocked group", func() bool {
		for _, c := range s.rt.Health().Components {
			if c.State == notice.Degraded && strings.Contains(c.Path, "/group/g/") {
				blocked = c
			}
		}
		return blocked.Err != nil
	})
	for path, want := range map[string]string{"/readyz": blocked.Path + " degraded\n", "/metrics": `group="g"`, "/livez": "ok"} {
		reply := httptest.NewRecorder()
		s.health.server.Handler.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "http://localhost"+path, nil))
		if text := reply.Body.String(); !strings.Contains(text, want) || strings.Contains(text, "hidden") || strings.Contains(text, blocked.Err.Error()) {
			t.Errorf("%s must have %q, and no key or error:\n%s", path, want, text)
		}
	}
}

func TestGroupsExistBeforeTheFirstAppendIsAcknowledged(t *testing.T) {
	t.Parallel()
	const groups = 8
	var pushes atomic.Int64
	worker := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { pushes.Add(1) }))
	defer worker.Close()
	address := redistest.FreeAddr(t)
	cfg := Config{
		Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "q/s"}},
		HTTP: HTTP{Listen: address}, Health: Health{Listen: "off"},
	}
	for i := range groups {
		cfg.Consumers = append(cfg.Consumers, Consumer{Stream: "q/s", Group: strconv.Itoa(i), Push: worker.URL, FromNew: true})
	}
	started := make(chan *Server, 1)
	go func() {
		s, err := Start(t.Context(), cfg.withDefaults(), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Error(err)
		}
		started <- s
	}()
	wait.For(t, "an acknowledged append", func() bool {
		res, err := worker.Client().Post("http://"+address+"/q/s", "application/json", strings.NewReader("1"))
		if err != nil {
			return false
		}
		defer res.Body.Close()
		return res.StatusCode == http.StatusNoContent
	})
	s := wait.Receive(t, "the start", started)
	defer stop(t, s)
	if err := s.rt.Drain(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	if got := pushes.Load(); got != groups {
		t.Errorf("%d of %d groups received the record", got, groups)
	}
}
