package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestStreamTrim(t *testing.T) {
	t.Parallel()
	srv, old := redistest.Start(t), archivetest.Records(1, 3)
	for _, name := range []evtlog.StreamName{"q/plain", "q/kept"} {
		for _, r := range old {
			srv.Do("XADD", name.Key(), r.ID.Entry(), "id", r.ID.String(), "n", r.Fields[0].Value)
		}
		if code, _, stderr := cli(t, "1\n2\n3\n", "append", string(name), "--redis", srv.URL()); code != exitOK {
			t.Fatal(stderr)
		}
	}
	srv.Do("XGROUP", "CREATE", evtlog.StreamName("q/plain").Key(), "theirs", old[2].ID.Entry())
	path := filepath.Join(t.TempDir(), "archive")
	file, err := archivefile.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := file.Append(t.Context(), "q/kept", evtid.ID{}, old[:1]); err != nil {
		t.Fatal(err)
	}
	if err := file.Close(); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		line string
		code int
		says string
	}{
		{"q/plain --keep-last 1 --yes", exitUsage, "--no-archive"},
		{"q/plain --keep-last 1 --no-archive", exitUsage, "--yes"},
		{"q/plain --keep-last 0 --no-archive --yes", exitUsage, "must be positive"},
		{"q/plain --keep-last 1 --keep-for 1h --no-archive --yes", exitUsage, "one of"},
		{"q/plain --keep-last 1 --no-archive --yes --archive " + path, exitUsage, "no effect"},
		{"q/plain --keep-last 1 --yes --archive " + path, exitFailed, "no records of the stream"},
		{"q/misspelt --keep-last 1 --no-archive --yes", exitNotFound, "q/misspelt"},
		{"q/plain --keep-last 1 --no-archive --dry-run", exitOK, " 5 records"},
		{"q/plain --keep-for 1d --no-archive --dry-run", exitOK, " 3 records"},
		{"q/plain --keep-for 9000d --no-archive --dry-run", exitOK, " 0 records"},
		{"q/plain --keep-for 1d --no-archive --yes", exitOK, " 3 records"},
		{"q/plain --keep-last 1 --no-archive --yes", exitFailed, `group "theirs"`},
		{"q/kept --keep-last 2 --yes --archive " + path, exitOK, " 4 records"},
		{"q/kept --keep-last 1 --no-archive --yes", exitUsage, "is archived up to"},
	} {
		code, stdout, stderr := cli(t, "", strings.Fields("stream trim --redis "+srv.URL()+" "+c.line)...)
		if code != c.code || !strings.Contains(stdout+stderr, c.says) {
			t.Errorf("%s: exit %d: %s%s; want %d and %q", c.line, code, stdout, stderr, c.code, c.says)
		}
	}
	if _, stdout, stderr := cli(t, "", "replay", "q/kept", "--archive", path, "--redis", srv.URL()); strings.Count(stdout, "\n") != 6 {
		t.Errorf("the trimmed stream is not whole: %s%s", stdout, stderr)
	}
}

func TestStreamListCountsAllTiers(t *testing.T) {
	t.Parallel()
	s, rt := startShopProgram(t, "")
	wantExit(t, exitOK, "erased", "", "erase", "shop/orders", "order-1", "--yes", "--data", s.dir) // moves the records to the bucket
	wantExit(t, exitOK, "EVT", "1", "append", "shop/orders", "--data", s.dir)
	ids := strings.Fields(wantExit(t, exitOK, "EVT", "", "replay", "shop/orders", "-o", "id", "--data", s.dir))
	want := fmt.Sprintf(`"records":%d,"newest_record":%q,"open_dead_letters":`, len(ids), ids[len(ids)-1])
	wantExit(t, exitOK, want, "", "stream", "list", "-o", "jsonl", "--data", s.dir)
	noError(t, rt.Stop(t.Context()))
	want += fmt.Sprintf(`%d,"exact":true`, len(s.deadLetters(t)))
	wantExit(t, exitOK, want, "", "stream", "list", "-o", "jsonl", "--data", s.dir)
}

func TestStreamListIncludesStreamsThatRedisHasLost(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "archive")
	file, err := archivefile.Create(path)
	noError(t, err)
	_, err = file.Append(t.Context(), "q/kept", evtid.ID{}, archivetest.Records(1, 3))
	noError(t, err)
	noError(t, file.Close())
	o := operator{t, []string{"--redis", redistest.Start(t).URL(), "--archive", path}}
	o.run("stream list -o jsonl", true, `"stream":"q/kept"`)
	o.run("stream list", true, "needs recovery")
	if listed := o.run("stream list --queue other -o jsonl", true, ""); len(listed) > 0 {
		t.Errorf("another queue contains %v", listed)
	}
}

func TestErasePreviewCountsUnhandledRecords(t *testing.T) {
	t.Parallel()
	s, rt := startShopProgram(t, "")
	preview := func() {
		t.Helper()
		for _, group := range []string{"audit", "mail"} { // with two dead letters, and with two pending records
			wantExit(t, exitOK, "group "+group+" has not handled 2 of the records", "", "erase", "shop/orders", "order-1", "order-42", "--dry-run", "--data", s.dir)
		}
	}
	preview()
	noError(t, rt.Stop(wait.Context(t)))
	preview()
}
