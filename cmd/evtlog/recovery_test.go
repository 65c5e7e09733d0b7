package main

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// runWriter runs a program that appends one record to q/s in a data directory, and returns the error
// of Open. An empty URL selects the in-process Redis.
func runWriter(t *testing.T, dir, url string, cfg runtime.StreamConfig) error {
	t.Helper()
	rt, err := embedded.Start(t.Context(), dir, runtime.Config{Redis: runtime.Redis{URL: url}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	cfg.Name = "q/s"
	s, openErr := rt.Open(t.Context(), cfg)
	if openErr == nil {
		_, err = s.Append(wait.Context(t), evtlog.F("n", "1"))
	}
	if err := errors.Join(err, rt.Stop(wait.Context(t))); err != nil {
		t.Fatal(err)
	}
	return openErr
}

func mustRunWriter(t *testing.T, dir, url string, cfg runtime.StreamConfig) {
	t.Helper()
	if err := runWriter(t, dir, url, cfg); err != nil {
		t.Fatal(err)
	}
}

// wantSettings runs "stream configure" for q/s, and checks the settings that it prints.
func wantSettings(t *testing.T, durability string, window time.Duration, flags ...string) {
	t.Helper()
	var got settingsView
	decode(t, &got, append([]string{"stream", "configure", "q/s"}, flags...)...)
	if got.Durability != durability || got.IdempotencyWindow != window.String() {
		t.Fatalf("%v: got %+v, want %s and %s", flags, got, durability, window)
	}
}

func TestStreamConfigure(t *testing.T) {
	t.Parallel()
	dir, url := t.TempDir(), redistest.Start(t).URL()
	mustRunWriter(t, dir, url, runtime.StreamConfig{Durability: rarely, IdempotencyWindow: time.Hour})
	wantExit(t, exitOK, "", "1", "append", "q/s", "--redis", url)
	wantExit(t, exitOK, "", "1", "append", "q/s", "--redis", url, "--data", dir)
	next := runtime.StreamConfig{Durability: runtime.Commit, IdempotencyWindow: 24 * time.Hour}
	if err := runWriter(t, dir, url, next); !errors.As(err, new(*evtlog.ConfigError)) {
		t.Fatalf("a writer with other settings got %v", err)
	}
	wantSettings(t, "batch", time.Hour, "--redis", url)
	wantExit(t, exitUsage, "--archive", "", "stream", "configure", "q/s", "--redis", url, "--durability", "commit")
	wantExit(t, exitUsage, "unknown --durability", "", "stream", "configure", "q/s", "--redis", url, "--durability", "fast")
	wantExit(t, exitNotFound, "q/misspelt", "", "stream", "configure", "q/misspelt", "--redis", url, "--data", dir, "--durability", "commit")

	wantSettings(t, "commit", time.Hour, "--redis", url, "--data", dir, "--durability", "commit")
	wantSettings(t, "commit", 24*time.Hour, "--redis", url, "--data", dir, "--idempotency-window", "1d")
	wantExit(t, exitUsage, "--server or --data", "1", "append", "q/s", "--redis", url)
	wantExit(t, exitOK, "", "1", "append", "q/s", "--redis", url, "--data", dir)
	mustRunWriter(t, dir, url, next)
	if ids := wantExit(t, exitOK, "", "", "replay", "q/s", "--redis", url, "-o", "id"); len(strings.Fields(ids)) != 5 {
		t.Errorf("want 5 records:\n%s", ids)
	}
}

func TestExpireThatDeletesNeedsConfirmation(t *testing.T) {
	t.Parallel()
	dir := dirWithRecordAt(t, time.Now().Add(-48*time.Hour))
	short := runtime.StreamConfig{Expire: time.Hour}
	wantRefusal := func() {
		t.Helper()
		if err := runWriter(t, dir, "", short); !errors.As(err, new(*evtlog.ConfigError)) {
			t.Fatalf("a writer that would delete the record got %v", err)
		}
		wantExit(t, exitOK, "ada", "", "replay", "q/s", "--data", dir)
	}
	wantRefusal()
	mustRunWriter(t, dir, "", runtime.StreamConfig{Expire: 100 * time.Hour})
	wantExit(t, exitOK, "100h", "", "stream", "configure", "q/s", "--data", dir)
	wantExit(t, exitUsage, "--yes", "", "stream", "configure", "q/s", "--data", dir, "--expire", "1h")
	wantExit(t, exitOK, "1 record,", "", "stream", "configure", "q/s", "--data", dir, "--expire", "1h", "--dry-run")
	wantRefusal()

	wantExit(t, exitOK, "1 record,", "", "stream", "configure", "q/s", "--data", dir, "--expire", "1h", "--yes")
	wantExit(t, exitOK, "", "1", "append", "q/s", "--data", dir) // a command keeps the setting
	mustRunWriter(t, dir, "", short)
	if out := wantExit(t, exitOK, "", "", "replay", "q/s", "--data", dir); strings.Contains(out, "ada") || strings.Count(out, "\n") != 3 {
		t.Errorf("want only the three new records:\n%s", out)
	}
	mustRunWriter(t, dir, "", runtime.StreamConfig{})
	wantExit(t, exitOK, "never", "", "stream", "configure", "q/s", "--data", dir)
}

func TestAppendLeavesTheSettingsToTheProgram(t *testing.T) {
	t.Parallel()
	for _, url := range []string{"", redistest.Start(t).URL()} {
		dir := t.TempDir()
		rt, err := embedded.Start(t.Context(), dir, runtime.Config{Redis: runtime.Redis{URL: url}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = rt.Stop(context.Background()) })
		wantExit(t, exitOK, "", "1", "append", "q/s", "--data", dir)
		s := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/s", Durability: runtime.Batch(5), IdempotencyWindow: time.Hour})
		wantExit(t, exitUsage, "is writing the stream", "", "stream", "configure", "q/s", "--data", dir, "--durability", "commit")
		if err := errors.Join(s.Admin().Create(t.Context()), s.Close(t.Context())); err != nil {
			t.Fatal(err)
		}
		wantExit(t, exitOK, "", "2", "append", "q/s", "--data", dir)
		wantSettings(t, "batch", time.Hour, "--data", dir)
	}
}

func TestSettingsSurviveABackupAndAMoveToRedis(t *testing.T) {
	t.Parallel()
	dir, url := t.TempDir(), redistest.Start(t).URL()
	backup, restored := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "restored")
	mustRunWriter(t, dir, "", runtime.StreamConfig{IdempotencyWindow: time.Hour})
	wantExit(t, exitOK, "", "", "backup", "--data", dir, "--to", backup)
	wantExit(t, exitOK, "", "", "restore", "--from", backup, "--data", restored, "--redis", url, "--yes")
	wantSettings(t, "commit", time.Hour, "--data", restored, "--redis", url)
	if err := runWriter(t, restored, url, runtime.StreamConfig{Durability: rarely, IdempotencyWindow: time.Hour}); !errors.As(err, new(*evtlog.ConfigError)) {
		t.Errorf("a writer that would silently give up Commit got %v", err)
	}
	mustRunWriter(t, restored, url, runtime.StreamConfig{IdempotencyWindow: time.Hour})

	wantSettings(t, "batch", time.Hour, "--data", dir, "--durability", "batch")
	mustRunWriter(t, dir, redistest.Start(t).URL(), runtime.StreamConfig{Durability: rarely, IdempotencyWindow: time.Hour})
}

func TestDoctorExplainsAWaitingStreamWithoutChangingIt(t *testing.T) {
	t.Parallel()
	dir, other, redis := t.TempDir(), t.TempDir(), redistest.Start(t, "--appendonly", "yes")
	mustRunWriter(t, dir, redis.URL(), runtime.StreamConfig{})
	mustRunWriter(t, other, "", runtime.StreamConfig{})
	check := func(code int, text string, flags ...string) {
		t.Helper()
		state := func() []string {
			return slices.Sorted(slices.Values(append(redis.List("KEYS", "emq:*"), redis.List("HGETALL", "emq:{q}:stream:s:epoch")...)))
		}
		before := state()
		wantExit(t, code, text, "", append([]string{"doctor", "--redis", redis.URL()}, flags...)...)
		if after := state(); !slices.Equal(before, after) {
			t.Errorf("doctor %v changed Redis from %q to %q", flags, before, after)
		}
	}
	check(exitFailed, "belongs to another deployment", "--archive", datadir.Dir(other).Archive())
	redis.Stop()
	redis.Restart()
	check(exitOK, "restart or failover), and is waiting for a process that has the archive")
	check(exitOK, "is waiting for a process that has the archive", "--data", dir)
	check(exitFailed, "blocked: wrong archive", "--archive", datadir.Dir(other).Archive())
	redis.Do("FLUSHALL")
	check(exitOK, "has lost the stream", "--data", dir)
}

func TestDoctorWarnsAboutAHiddenReplicationID(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t, "--appendonly", "yes")
	for _, want := range []doctor.State{"", doctor.Warning} {
		var list []doctor.Diagnosis
		decode(t, &list, "doctor", "--redis", redis.URL())
		if got := stateOf(list, "replication ID"); got != want {
			t.Errorf("the check is %q, want %q", got, want)
		}
		redis.Do("ACL", "SETUSER", "default", "-info")
	}
}
