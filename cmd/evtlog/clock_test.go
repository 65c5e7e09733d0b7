package main

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

func startQuietProgram(t *testing.T, dir string) *runtime.Runtime {
	t.Helper()
	rt, err := embedded.Start(t.Context(), dir, runtime.Config{Logger: slog.New(slog.DiscardHandler)})
	noError(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt
}

// dirWithRecordAt returns a data directory in which q/s has one record with the given time.
func dirWithRecordAt(t *testing.T, at time.Time) string {
	t.Helper()
	dir := t.TempDir()
	noError(t, startQuietProgram(t, dir).Stop(wait.Context(t)))
	file, err := archivefile.Open(datadir.Dir(dir).Archive())
	noError(t, err)
	defer file.Close()
	id, err := evtid.Make(at.UnixMilli(), 1, 0)
	noError(t, err)
	_, err = file.Append(t.Context(), "q/s", evtid.ID{}, []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, "ada"), evtlog.F("seq", "1")}}})
	noError(t, err)
	return dir
}

// The test follows "Record timestamps are wrong" in docs/operate/monitoring.md.
func TestFutureIDsAreReportedUntilTheStreamIsCopied(t *testing.T) {
	t.Parallel()
	dir := dirWithRecordAt(t, time.Now().AddDate(1, 0, 0))
	rt := startQuietProgram(t, dir)
	evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/s"})
	wait.For(t, "a report without any append", func() bool {
		return slices.ContainsFunc(rt.Health().Components, func(c runtime.Component) bool {
			return c.State == notice.Degraded && strings.Contains(fmt.Sprint(c.Err), "ahead of the Redis clock")
		})
	})
	noError(t, rt.Stop(wait.Context(t)))

	records := wantExit(t, exitOK, "", "", "replay", "q/s", "--data", dir)
	wantExit(t, exitOK, "", records, "append", "q/s-2", "--data", dir, "--records")

	rt = startQuietProgram(t, dir)
	delivered := make(chan string, 10)
	group := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/s-2"}).Group("delayed")
	evtlogtest.Consume(t, group, func(_ context.Context, d evtlog.Delivery) error {
		seq, _ := d.Get("seq")
		delivered <- d.Key() + " " + seq
		return nil
	}, runtime.ConsumerConfig{Delay: time.Millisecond, MinIdle: time.Hour})
	if got := wait.Receive(t, "the delayed copy", delivered); got != "ada 1" {
		t.Errorf("the copy is %q", got)
	}
	wait.For(t, "good health", func() bool { return rt.Health().OK() })
}
