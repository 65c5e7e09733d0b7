package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// The watermark of the other archive would stop the right archiver, and let a later command trim.
func TestNoCommandPublishesTheWatermarkOfAnotherSystem(t *testing.T) {
	t.Parallel()
	const name evtlog.StreamName = "q/s"
	for _, line := range []string{
		"erase q/s a --yes", "stream delete q/s --yes", "stream trim q/s --keep-last 1 --yes",
		"group seek q/s g --to head --dry-run", "group ls q/s", "doctor",
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			srv, path := redistest.Start(t), filepath.Join(t.TempDir(), "archive")
			for _, r := range archivetest.Records(1, 3) {
				srv.Do("XADD", name.Key(), r.ID.Entry(), "id", r.ID.String(), evtlog.KeyField, "a")
			}
			file, err := volume.Open(path)
			noError(t, err)
			_, err = file.Append(t.Context(), name, evtid.ID{}, archivetest.Records(8, 9))
			noError(t, err)
			noError(t, file.Close())

			code, stdout, stderr := cli(t, "", append(strings.Fields(line), "--redis", srv.URL(), "--archive", path, "--bucket", t.TempDir())...)
			if code != exitFailed || !strings.Contains(stdout+stderr, "another system") {
				t.Errorf("exit %d: %s%s", code, stdout, stderr)
			}
			if published := srv.Do("EXISTS", name.Archived()); published != ":0" {
				t.Errorf("Redis has a watermark: %v", published)
			}
			if length := srv.Do("XLEN", name.Key()); length != ":3" {
				t.Errorf("Redis has %v records, want 3", length)
			}
		})
	}
}
