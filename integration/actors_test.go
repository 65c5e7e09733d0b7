package integration

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/console"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// panicInjector makes one actor panic once. It serves as the runtime's log handler and as its
// source of Redis credentials, because actors call both on their own goroutines. Once armed, it
// panics when the package of the chosen actor appears on the call stack.
type panicInjector struct {
	slog.Handler
	actorPackage string
	armed        atomic.Bool
}

func (b *panicInjector) Enabled(context.Context, slog.Level) bool {
	stack := string(debug.Stack())
	ignored := strings.Contains(stack, "supervise.(*System).log")
	if !ignored && strings.Contains(stack, "actors/"+b.actorPackage) && b.armed.Swap(false) {
		panic("a bug")
	}
	return false
}

func (b *panicInjector) credentials(ctx context.Context) (user, password string, err error) {
	if b.actorPackage != "archiver" { // other actors of package archiver also dial, and must not be hit
		b.Enabled(ctx, 0)
	}
	return "", "", nil
}

// A panic restarts its actor alone. Nothing is lost, and the console shows the restart.
func TestPanicRestartsOnlyItsActor(t *testing.T) {
	t.Parallel()
	for pkg, name := range map[string]string{"publisher": "publisher", "streamconsumer": "group/g/m", "retention": "retention", "archiver": "archiver"} {
		t.Run(pkg, func(t *testing.T) {
			t.Parallel()
			ctx, srv, b := wait.Context(t), redistest.Start(t), &panicInjector{Handler: slog.DiscardHandler, actorPackage: pkg}
			cfg := runtime.StreamConfig{Name: streamName, Retention: evtlog.KeepLast(200)}
			if pkg != "retention" {
				cfg.Archive, cfg.Durability = openArchiveFile(t), runtime.Batch(10_000)
			}
			rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL(), Credentials: b.credentials}, Logger: slog.New(b), Streams: []runtime.StreamConfig{cfg}})
			s, got, handled := rt.Stream(streamName), newReceipts(), &sync.Map{}
			_, err := s.Group("g").Consume(ctx, func(_ context.Context, d evtlog.Delivery) error {
				handled.Store(d.ID, true)
				return nil
			}, runtime.ConsumerConfig{Name: "m"})
			if err != nil {
				t.Fatal(err)
			}
			for round := range 3 {
				if round == 1 {
					b.armed.Store(true)
					if pkg == "publisher" || pkg == "streamconsumer" {
						srv.Do("CLIENT", "KILL", "TYPE", "normal") // reconnecting calls the credentials function
					}
				}
				appendLoop(ctx, t, s, 4, 50, got, nil)
				wait.For(t, "drained and archived", func() bool { return rt.Drain(ctx) == nil && s.ArchiveAndTrim(ctx) == nil })
			}
			for id := range got.ids {
				if _, ok := handled.Load(id); !ok {
					t.Fatalf("%s was not handled", id)
				}
			}
			if records := collect(t, s, evtlog.Window{}); cfg.Archive != nil {
				got.check(t, records, false)
			} else if len(records) < 200 || len(records) >= 300 {
				t.Errorf("%d records are in Redis, want 200 to 299", len(records))
			}
			path := fmt.Sprintf("stream/%s/%s", streamName, name)
			for _, n := range rt.Health().Components {
				if panicked := strings.Contains(fmt.Sprint(n.Err), "a bug"); panicked != (n.Path == path) {
					t.Errorf("%+v", n)
				}
			}
			waitForConsoleComponents(t, rt, `"name":"`+name+`","state":"ready"[^}]*"restarts":[1-9][^}]*panic: a bug`)
		})
	}
}

// waitForConsoleComponents waits until the console's list of components matches pattern.
func waitForConsoleComponents(t *testing.T, rt *runtime.Runtime, pattern string) {
	t.Helper()
	pages, err := console.New(rt, console.Options{})
	if err != nil {
		t.Fatal(err)
	}
	wait.For(t, pattern, func() bool {
		reply := httptest.NewRecorder()
		pages.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "http://localhost/components", nil))
		return regexp.MustCompile(pattern).Match(reply.Body.Bytes())
	})
}

// The actors of an idle stream sleep, and run a routine cycle only after 60 checks of the stream. A
// change by another Redis client must wake them well before that cycle.
func TestIdleStreamWakes(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), openArchiveFile(t)
	startWithStream(t, srv, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)})
	leases := func() string { return srv.Do("EXISTS", key+":lease:archive", key+":lease:late") }
	for _, change := range [][]string{{"XADD", key, "*", "n", "1"}, {"FLUSHALL"}} {
		wait.For(t, "the actors work", func() bool { return leases() == ":2" })
		wait.For(t, "the actors sleep", func() bool { return leases() == ":0" })
		srv.Do("CONFIG", "RESETSTAT")
		srv.Do(change...)
		wait.For(t, "the watermark is published", func() bool { return srv.Do("EXISTS", key+":archived") == ":1" })
		if w, err := store.Watermark(ctx, streamName); err != nil || w.IsZero() {
			t.Errorf("the watermark is %q: %v", w, err)
		}
		if stats := srv.Do("INFO", "commandstats"); !regexp.MustCompile(`xinfo\|stream:calls=[1-3]?\d,`).MatchString(stats) {
			t.Errorf("%v was not found by one of the next checks:\n%s", change, stats)
		}
	}
}
