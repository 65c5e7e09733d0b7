package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestOpenDoesNotWaitForASilentArchiveOncePerStream(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	rt := evtlogtest.Start(t, runtime.Config{Archive: store, Logger: slog.New(slog.DiscardHandler)})
	known := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/known", Durability: runtime.Batch(10_000)})
	if err := errors.Join(known.Admin().Create(t.Context()), known.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	repaired := make(chan struct{})
	defer close(repaired)
	store.SetHook(func(ctx context.Context, _ archivetest.Step) error {
		select {
		case <-repaired:
		case <-ctx.Done():
		}
		return ctx.Err()
	})
	opened := 0
	wait.For(t, "a stream to open without waiting for the archive", func() bool {
		const shortestArchiveTimeout = time.Second
		opened++
		began := time.Now()
		evtlogtest.Open(t, rt, runtime.StreamConfig{Name: evtlog.StreamName(fmt.Sprint("q/s", opened)), Expire: time.Hour})
		return time.Since(began) < shortestArchiveTimeout
	})
	if _, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: "q/known", Durability: runtime.Commit}); !errors.As(err, new(*evtlog.ConfigError)) {
		t.Errorf("a writer that contradicts the settings in Redis got %v", err)
	}
}

func TestChangeSettingsNeedsAReadOnlyStreamWithItsArchive(t *testing.T) {
	t.Parallel()
	rt, store := evtlogtest.Start(t, runtime.Config{}), archivetest.NewMemory()
	s := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/s", ReadOnly: true, Archive: store})
	for _, unsuitable := range []*runtime.Stream{
		s.Dead(),
		evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/writer", Archive: store, Durability: runtime.Batch(10_000)}),
		evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/unarchived", ReadOnly: true}),
	} {
		if err := unsuitable.Admin().ChangeSettings(t.Context(), runtime.Settings{}); !errors.As(err, new(*evtlog.ConfigError)) {
			t.Errorf("%s: %v", unsuitable.Name(), err)
		}
	}
	if err := s.Admin().ChangeSettings(t.Context(), runtime.Settings{Batch: true}); err != nil {
		t.Fatal(err)
	}
	got, err := s.Admin().Settings(t.Context())
	if want := (runtime.Settings{Batch: true, IdempotencyWindow: 5 * time.Minute}); got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}

func TestCommitIsTheDefaultWithAnArchive(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	s := evtlogtest.Open(t, evtlogtest.Start(t, runtime.Config{Archive: store}), runtime.StreamConfig{Name: "q/s"})
	id := appendN(t, s, 1)[0]
	if w, err := store.Watermark(t.Context(), s.Name()); w != id {
		t.Errorf("%s is acknowledged, but the archive ends at %q, %v", id, w, err)
	}
	got, err := s.Admin().Settings(t.Context())
	if want := (runtime.Settings{IdempotencyWindow: 5 * time.Minute}); got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}

func TestTheDefaultDoesNotReplaceStoredBatchDurability(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{Archive: archivetest.NewMemory()})
	s := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/s", Durability: runtime.Batch(10)})
	if err := errors.Join(s.Admin().Create(t.Context()), s.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	_, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: "q/s"})
	for _, remedy := range []string{"runtime.Batch(k)", "evtlog stream configure q/s --durability commit"} {
		if !strings.Contains(fmt.Sprint(err), remedy) {
			t.Errorf("Open returned %v, want an error that suggests %s", err, remedy)
		}
	}
	evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/s", Durability: runtime.Batch(20)})
}
