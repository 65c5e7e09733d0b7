package runtime

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestConsumerWarnsIfAWritableStreamStaysEmpty(t *testing.T) {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	srv := redistest.Start(t)
	srv.Do("XADD", "orders", "*", "n", "1")
	rt, err := Start(t.Context(), Config{Redis: Redis{URL: srv.URL()}, Logger: slog.New(slog.NewTextHandler(log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(t.Context())
	rt.firstRecordTimeout = time.Millisecond
	for _, name := range []evtlog.StreamName{"orders", "order"} {
		s, err := rt.Open(t.Context(), StreamConfig{Name: name})
		if err == nil {
			_, err = s.Group("g").Consume(t.Context(), func(context.Context, evtlog.Delivery) error { return nil }, ConsumerConfig{})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	warned := func(stream string) bool {
		text, _ := os.ReadFile(log.Name())
		return strings.Contains(string(text), `check its name" stream=`+stream+" ")
	}
	wait.For(t, "the warning", func() bool { return warned("order") })
	if warned("orders") {
		t.Error("a warning about a stream that has a record")
	}
}
