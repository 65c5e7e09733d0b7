package runtime_test

import (
	"context"
	"errors"
	"log"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// defaultLog lets a handler get one record, and returns the output of the default logger and the
// error of a Drain that gives up.
func defaultLog(t *testing.T, handler evtlog.Handler) (string, error) {
	t.Helper()
	var out strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&out)
	rt := start(t, fixture.Process{
		Redis:     runtime.Redis{URL: redistest.Start(t, "--appendonly", "yes").URL()},
		Streams:   []runtime.StreamConfig{{Name: "q/s", Archive: archivetest.NewMemory()}},
		Consumers: []fixture.Consumer{{Stream: "q/s", Group: "g", Handler: handler}},
	})
	_, err := rt.Stream("q/s").Append(t.Context(), evtlog.F("n", "1"))
	wait.For(t, "the handler has returned", func() bool { return rt.Consumers()[0].Stats().HandlerTime > 0 })
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	drainErr := rt.Drain(ended)
	if err := errors.Join(err, rt.Stop(bounded(t))); err != nil {
		t.Fatal(err)
	}
	return out.String(), drainErr
}

func TestHealthyRuntimeLogsNothing(t *testing.T) {
	if out, _ := defaultLog(t, func(context.Context, evtlog.Delivery) error { return nil }); out != "" {
		t.Errorf("logged:\n%s", out)
	}
}

func TestPanicOfAHandlerIsLoggedByDefault(t *testing.T) {
	out, err := defaultLog(t, func(context.Context, evtlog.Delivery) error { panic("no such customer") })
	if !strings.Contains(out, "no such customer") || !strings.Contains(out, "logging_test.go") {
		t.Errorf("the log lacks the panic or its stack:\n%s", out)
	}
	if err == nil || !strings.Contains(err.Error(), "no such customer") {
		t.Errorf("Drain = %v, want the panic", err)
	}
}
