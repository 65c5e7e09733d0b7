package server

import (
	"context"
	"errors"
	"log/slog"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestWithoutTokensThePortExposesOnlyServedStreams(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	cfg := Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "shop/orders"}, {Name: "hr/payroll"}}}
	s := start(t, cfg)
	wantStatus(t, s, "POST", "/shop/orders", 204)
	wantStatus(t, s, "POST", "/hr/payroll", 204)
	if err := s.store.(*history.Archive).Upload(ctx, "hr/payroll"); err != nil {
		t.Fatal(err)
	}
	stop(t, s)
	cfg.Streams = cfg.Streams[:1]
	s = start(t, cfg)
	appendAsWorker(t, s, "hr/payroll-in-redis")

	for _, c := range []struct{ method, path, body string }{
		{"GET", backupPath, ""},
		{"GET", consolePath + "tiers", ""},
		{"GET", consolePath + "components", ""},
		{"POST", operation.Path + "?name=ListStreams", "{}"},
		{"POST", operation.Path + "?name=Checkup", `{"Timeout":60000000000}`},
	} {
		res := askPublic(t, s, "", c.method, c.path, c.body)
		if exposed := strings.Contains(res.Body.String(), "payroll"); res.Code != 200 || exposed {
			t.Errorf("%s: status %d; names a stream that is not served: %t", c.path, res.Code, exposed)
		}
	}
	wantStatus(t, s, "GET", "/hr/payroll", 404)
	wantStatus(t, s, "GET", consolePath+"records?stream=hr/payroll", 404)

	streams, err := backup.Unpack(ctx, request(t, s.URL()+backupPath, "").Body, filepath.Join(t.TempDir(), "copy"))
	if !errors.Is(err, backup.ErrLacksRecords) || !strings.Contains(err.Error(), "--data") {
		t.Errorf("the backup does not say how to get the other streams: %v", err)
	}
	if len(streams) != 1 || streams[0].Records != 1 {
		t.Errorf("the backup contains %+v", streams)
	}
}

func TestWithoutTokensThePortExposesNestedDeadLettersOfServedStreams(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	s := start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "shop/orders"}}})
	wantStatus(t, s, "POST", "/shop/orders", 204)
	reject := func(context.Context, evtlog.Delivery) error { return evtlog.Dead("rejected") }
	orders := s.rt.Stream("shop/orders")
	for _, stream := range []*runtime.Stream{orders, orders.Dead()} {
		c, err := stream.Group("g").Consume(ctx, reject, runtime.ConsumerConfig{})
		if err != nil {
			t.Fatal(err)
		}
		wait.For(t, "the dead letter", func() bool { return c.Stats().Dead == 1 })
	}
	const nested = "shop/orders.dead.dead"
	wait.For(t, "the archiving of the nested dead letter", func() bool {
		w, err := s.store.Watermark(ctx, nested)
		return err == nil && !w.IsZero()
	})

	if list := askPublic(t, s, "", "POST", operation.Path+"?name=ListStreams", "{}").Body.String(); !strings.Contains(list, nested) {
		t.Errorf("the list of streams lacks %s: %s", nested, list)
	}
	streams, err := backup.Unpack(ctx, request(t, s.URL()+backupPath, "").Body, filepath.Join(t.TempDir(), "copy"))
	if err != nil {
		t.Fatal(err)
	}
	if len(streams) != 3 {
		t.Errorf("the backup contains %+v, want the stream and two dead-letter streams", streams)
	}
}

func TestABackupReportsNestedDeadLettersThatItLacks(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	s := start(t, Config{Data: datadir.Dir(t.TempDir()), Redis: Redis{URL: redis.URL()}, Streams: []Stream{{Name: "shop/orders"}}})
	wantStatus(t, s, "POST", "/shop/orders", 204)
	const nested evtlog.StreamName = "shop/orders.dead.dead"
	redis.Do("XADD", nested.Key(), "*", "key", "ada") // as a consumer without the archive would

	_, err := backup.Unpack(wait.Context(t), request(t, s.URL()+backupPath, "").Body, filepath.Join(t.TempDir(), "copy"))
	if !errors.Is(err, backup.ErrLacksRecords) || !strings.Contains(err.Error(), nested.String()) {
		t.Errorf("the backup returned %v, want an error that names %s", err, nested)
	}
}

func TestTheHealthPortChecksTheHostOnLoopback(t *testing.T) {
	t.Parallel()
	cfg := Config{Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "a/b"}}, HTTP: HTTP{Listen: "127.0.0.1:0"}}
	for listen, want := range map[string]int{"127.0.0.1:0": 403, "0.0.0.0:0": 200} {
		cfg.Health.Listen = listen
		s, err := Start(wait.Context(t), cfg.withDefaults(), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{"/metrics", "/readyz"} {
			if got := askHealth(s, "http://rebound.example"+path); got != want {
				t.Errorf("%s on %s: %d, want %d", path, listen, got, want)
			}
		}
		stop(t, s)
	}
}

func askHealth(s *Server, url string) (status int) {
	res := httptest.NewRecorder()
	s.health.server.Handler.ServeHTTP(res, httptest.NewRequest("GET", url, nil))
	return res.Code
}
