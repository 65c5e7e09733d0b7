package server

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func withConsumer(t *testing.T, consumer string) (c Config) {
	t.Helper()
	if err := decode([]byte(`{streams: [{name: q/s}], http: {listen: "127.0.0.1:0"}, health: {listen: off}, consumers: [{`+consumer+`}]}`), &c); err != nil {
		t.Fatal(err)
	}
	return c.withDefaults()
}

func TestConsumersAreChecked(t *testing.T) {
	t.Parallel()
	for consumer, want := range map[string]string{
		`stream: q/t, group: g, push: "http://w"`:                   "not served",
		`stream: q/s, push: "http://w"`:                             "group",
		`stream: q/s, group: g, push: "w:80/hidden"`:                "no http://",
		`stream: q/s, group: g, push: "http://w", secret: hidden12`: "openssl",
		`stream: q/s, group: g, push: "http://w", workers: -1`:      "Workers",
	} {
		if _, err := withConsumer(t, consumer).Check(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%s: %v", consumer, err)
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
