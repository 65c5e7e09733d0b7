package main

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

// Dead letters can be listed, retried and dropped while a program is using the stream. Each is
// closed only once.
func TestDeadCommands(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	var healed atomic.Bool
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis:   runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{MaxDeliveries: 2, RetryMin: time.Millisecond, RetryMax: time.Millisecond},
			Handler: func(context.Context, evtlog.Delivery) error {
				if healed.Load() {
					return nil
				}
				return errors.New("declined")
			},
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(context.Background())
	for _, n := range []string{"1", "2", "3"} {
		if _, err := rt.Stream("q/s").Append(t.Context(), evtlog.F("n", n)); err != nil {
			t.Fatal(err)
		}
	}
	if err := rt.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	healed.Store(true)
	dead := func(line string) []deadLetterView {
		t.Helper()
		code, out, stderr := cli(t, "", append(strings.Fields("dead "+line), "--redis", srv.URL(), "-o", "json")...)
		var letters []deadLetterView
		if err := json.Unmarshal([]byte(out), &letters); err != nil || code != exitOK {
			t.Fatalf("dead %s: exit %d: %s%s", line, code, out, stderr)
		}
		return letters
	}
	letters := dead("ls q/s")
	if len(letters) != 3 || !strings.Contains(string(letters[0].Fields), `"n"`) || letters[0].Reason != "declined" || letters[0].Attempts != 2 {
		t.Fatalf("listed %+v", letters)
	}
	if one := dead("ls q/s --limit 1 --group g"); len(one) != 1 || one[0].ID != letters[0].ID {
		t.Errorf("limited to one: %+v", one)
	}
	if newer := dead("ls q/s --from " + letters[1].ID.String()); len(newer) != 2 {
		t.Errorf("from the second: %+v", newer)
	}
	if early := dead("ls q/s --to " + letters[1].ID.String()); len(early) != 2 || early[0].ID != letters[1].ID {
		t.Errorf("up to the second: %+v", early)
	}
	if got := dead("retry q/s --dry-run"); len(got) != 3 || got[0].State != "open" {
		t.Errorf("dry run: %+v", got)
	}
	if got := dead("retry q/s --yes --id " + letters[0].ID.String()); len(got) != 1 || got[0].State != "retried" {
		t.Errorf("retried: %+v", got)
	}
	if got := dead("drop q/s --yes --limit 1"); len(got) != 1 || got[0].ID != letters[1].ID || got[0].State != "dropped" {
		t.Errorf("dropped: %+v", got)
	}
	if left := dead("ls q/s"); len(left) != 1 || left[0].ID != letters[2].ID {
		t.Errorf("left: %+v", left)
	}
	if all := dead("ls q/s --all"); len(all) != 3 || all[0].State != "retried" {
		t.Errorf("all: %+v", all)
	}
	if again := dead("retry q/s --yes --id " + letters[0].ID.String()); len(again) != 0 {
		t.Errorf("retried again: %+v", again)
	}
	for id, code := range map[string]int{"nonsense": exitUsage, letters[2].Origin.Prev().String(): exitNotFound} {
		wantExit(t, code, id, "", "dead", "drop", "q/s", "--yes", "--redis", srv.URL(), "--id", letters[2].ID.String()+","+id)
	}
	if err := rt.Stream("q/s").Group("g").Delete(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, want := range []int{1, 0} {
		if got := dead("drop q/s --yes --group g"); len(got) != want {
			t.Errorf("dropped of a deleted group: %+v", got)
		}
	}
}

// archivedDeadLetters stores four dead letters of 200 KB, so that the oldest are trimmed from
// Redis. It returns the path of the archive file.
func archivedDeadLetters(t *testing.T, srv *redistest.Server) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "archive.db")
	store, err := archivefile.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", Archive: store, Durability: runtime.Batch(10_000)}},
		Consumers: []fixture.Consumer{{Stream: "q/s", Group: "g", Handler: func(context.Context, evtlog.Delivery) error { return evtlog.Dead("declined") }}},
	})
	if err != nil {
		t.Fatal(err)
	}
	record := []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("v", strings.Repeat("x", 200_000))}
	_, err = rt.Stream("q/s").AppendBatch(t.Context(), record, record, record, record)
	if err := errors.Join(err, rt.Drain(t.Context()), rt.Stop(t.Context()), store.Close()); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestDeadCommandsReadTheArchive(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--maxmemory", "8mb")
	path := archivedDeadLetters(t, srv)
	dead := func(line string) (letters []json.RawMessage, code int, stderr string) {
		code, out, stderr := cli(t, "", append(strings.Fields("dead "+line), "--redis", srv.URL(), "-o", "json")...)
		if err := json.Unmarshal([]byte(out), &letters); err != nil {
			t.Fatalf("dead %s: %v: %s", line, err, stderr)
		}
		return letters, code, stderr
	}
	if got, code, stderr := dead("ls q/s"); len(got) == 0 || code == exitOK || !strings.Contains(stderr, "--archive") {
		t.Errorf("without the archive: %d letters, exit %d: %s", len(got), code, stderr)
	}
	for _, c := range []struct {
		line string
		want int
	}{{"ls q/s", 4}, {"drop q/s --yes --limit 3", 3}, {"retry q/s --yes", 1}, {"ls q/s", 0}} {
		if got, code, stderr := dead(c.line + " --archive " + path); len(got) != c.want || code != exitOK || stderr != "" {
			t.Errorf("%s: %d letters, want %d; exit %d: %s", c.line, len(got), c.want, code, stderr)
		}
	}
}

// Each call of Retry waits for a stored position, which takes a second beside a running server.
// Here no process stores it, so each wait prints a warning.
func TestDeadRetryWaitsOncePerBatch(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	store, err := archivefile.Create(filepath.Join(t.TempDir(), "archive.db"))
	noError(t, err)
	defer store.Close()
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", Archive: store, Durability: runtime.Batch(10_000)}},
		Consumers: []fixture.Consumer{{Stream: "q/s", Group: "g", Handler: func(context.Context, evtlog.Delivery) error { return evtlog.Dead("declined") }}},
	})
	noError(t, err)
	record := []evtlog.Field{evtlog.F("n", "1")}
	_, err = rt.Stream("q/s").AppendBatch(t.Context(), record, record, record)
	noError(t, errors.Join(err, rt.Drain(t.Context()), rt.Stop(t.Context())))

	code, out, stderr := cli(t, "", "dead", "retry", "q/s", "--yes", "--redis", srv.URL())
	if code != exitOK || strings.Count(out, "retried") != 3 || strings.Count(stderr, "group g of q/s") != 1 {
		t.Errorf("exit %d: %s%s", code, out, stderr)
	}
}

func TestDeadRetryAcceptsTheIDOfTheOriginalRecord(t *testing.T) {
	t.Parallel()
	s, _ := startShopProgram(t, "")
	letters := s.deadLetters(t)
	oldest := letters[len(letters)-1]
	wantExit(t, exitOK, oldest.ID.String(), "", "dead", "retry", "shop/orders", "--id", oldest.Origin.String(), "--yes", "--data", s.dir)
}
