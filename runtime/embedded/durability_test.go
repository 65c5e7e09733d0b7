package embedded_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// startWithBatch opens a stream whose batches are so large that a test's records stay unarchived
// for about a second.
func startWithBatch(t *testing.T, dir string, cfg runtime.Config, store archive.Archive) (*runtime.Runtime, *runtime.Stream) {
	t.Helper()
	rt, err := embedded.Start(wait.Context(t), dir, cfg)
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	s, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: stream, Durability: runtime.Batch(5000), Archive: store})
	check(t, err)
	return rt, s
}

func TestStopKeepsRecordsWithBatchDurability(t *testing.T) {
	t.Parallel()
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, stop := range map[string]func(*testing.T, *runtime.Runtime, *runtime.Stream){
		"Stop": func(t *testing.T, rt *runtime.Runtime, _ *runtime.Stream) {
			check(t, rt.Stop(wait.Context(t)))
		},
		"Stop with a cancelled context": func(_ *testing.T, rt *runtime.Runtime, _ *runtime.Stream) {
			_ = rt.Stop(cancelled)
		},
		"Close with a cancelled context": func(t *testing.T, rt *runtime.Runtime, s *runtime.Stream) {
			_ = s.Close(cancelled)
			_ = rt.Stop(wait.Context(t))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const records = 20
			dir := t.TempDir()
			rt, s := startWithBatch(t, dir, config(t, ""), nil)
			for range records {
				add(t, s)
			}
			stop(t, rt, s)
			if found := len(ids(t, wantUnlocked(t, dir))); found != records {
				t.Errorf("%d of %d acknowledged records are left", found, records)
			}
		})
	}
}

// fullArchive rejects every append.
type fullArchive struct{ archive.Archive }

func (fullArchive) Append(context.Context, evtlog.StreamName, evtlog.ID, []evtlog.Record) (evtlog.ID, error) {
	return evtlog.ID{}, evtlog.ErrNoSpace
}

func TestStopReportsRecordsThatItCannotArchive(t *testing.T) {
	t.Parallel()
	rt, s := startWithBatch(t, t.TempDir(), config(t, ""), fullArchive{evtlogtest.NewArchive()})
	add(t, s)
	err := rt.Stop(wait.Context(t))
	if !errors.Is(err, evtlog.ErrNoSpace) || !strings.Contains(err.Error(), "will be lost") {
		t.Errorf("Stop returned %v", err)
	}
}

func TestBatchDurabilityLogsAWarning(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	rt, _ := startWithBatch(t, t.TempDir(), runtime.Config{Logger: slog.New(slog.NewTextHandler(&out, nil))}, nil)
	check(t, rt.Stop(wait.Context(t)))
	if !strings.Contains(out.String(), "can lose acknowledged records") {
		t.Errorf("the log contains:\n%s", &out)
	}
}

func TestStreamInAnotherArchiveIsNotStartedAgainInTheDirectory(t *testing.T) {
	t.Parallel()
	dir, own := t.TempDir(), evtlogtest.NewArchive()
	rt, s := startWithBatch(t, dir, config(t, ""), own)
	add(t, s)
	check(t, rt.Stop(wait.Context(t)))

	_, rt = startDirectory(t, dir, datadir.Command)
	_, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: stream})
	if err == nil || !strings.Contains(err.Error(), "a separate archive") {
		t.Errorf("Open returned %v", err)
	}
	check(t, rt.Stop(wait.Context(t)))

	_, s = startWithBatch(t, dir, config(t, ""), own)
	if found := ids(t, s); len(found) != 1 {
		t.Errorf("the stream contains %v", found)
	}
}
