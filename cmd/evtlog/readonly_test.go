package main

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

// walkTree calls visit for dir and everything in it.
func walkTree(t *testing.T, dir string, visit func(path string, info fs.FileInfo)) {
	t.Helper()
	noError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			visit(path, info)
		}
		return err
	}))
}

// writeProtect imitates a read-only mount, and returns a function that fails the test if dir has changed.
// Root ignores permissions, so a shared lock prevents opening the archive for writing, and old
// modification times reveal even a file that was created and removed again.
func writeProtect(t *testing.T, dir string) (wantUnchanged func(command string)) {
	t.Helper()
	reader, err := bbolt.Open(filepath.Join(dir, "archive.db"), 0, &bbolt.Options{ReadOnly: true})
	noError(t, err)
	t.Cleanup(func() { _ = reader.Close() })
	walkTree(t, dir, func(path string, info fs.FileInfo) {
		noError(t, os.Chtimes(path, time.Time{}, time.Unix(1e9, 0)))
		noError(t, os.Chmod(path, info.Mode()&^0o222))
		t.Cleanup(func() { _ = os.Chmod(path, info.Mode()) })
	})
	snapshot := func() map[string]string {
		files := map[string]string{}
		walkTree(t, dir, func(path string, info fs.FileInfo) {
			content, _ := os.ReadFile(path) // a folder or a socket has none
			files[path] = fmt.Sprintf("%s %d %.8x\n", info.Mode(), info.ModTime().Unix(), sha256.Sum256(content))
		})
		return files
	}
	before := snapshot()
	return func(command string) {
		t.Helper()
		if after := snapshot(); !maps.Equal(before, after) {
			t.Fatalf("%s has changed its source from\n%v\nto\n%v", command, before, after)
		}
	}
}

// wantReadOnly checks that each command prints its text and leaves dir unchanged. In a command,
// DIR stands for dir, and NEW for a path that does not exist.
func wantReadOnly(t *testing.T, dir string, commands map[string]string) {
	t.Helper()
	wantUnchanged := writeProtect(t, dir)
	for command, text := range commands {
		paths := strings.NewReplacer("DIR", dir, "NEW", filepath.Join(t.TempDir(), "new"))
		wantExit(t, exitOK, text, "", mapSlice(strings.Fields(command), paths.Replace)...)
		wantUnchanged(command)
	}
}

func TestReadingCommandsNeedNoWriteAccessToABackup(t *testing.T) {
	t.Parallel()
	worker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnprocessableEntity)
	}))
	defer worker.Close()
	dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	s := serveData(t, dir, pushEnv(worker.URL))
	s.send("?key=ada", "", "7")
	wait.For(t, "a dead letter", func() bool {
		return strings.Contains(wantExit(t, exitOK, "", "", "dead", "list", "shop/orders", "--data", dir), "open")
	})
	noError(t, s.end(syscall.SIGTERM))
	wantExit(t, exitOK, "", "", "backup", "--data", dir, "--to", backup)
	wantReadOnly(t, backup, map[string]string{
		"archive verify --data DIR":                                     "ok",
		"archive repair --data DIR --dry-run":                           "no damage",
		"archive compact --data DIR --dry-run":                          "dry run",
		"backup --data DIR --to NEW":                                    "1 record,",
		"backup --archive DIR/archive.db --bucket DIR/history --to NEW": "1 record,",
		"restore --from DIR --data NEW --yes":                           "shop/orders",
		"restore --from DIR/archive.db --data DIR --dry-run":            "shop/orders",
		"replay shop/orders --data DIR":                                 `"data":7`,
		"doctor --data DIR":                                             "shop/orders/mail",
		"group list shop/orders --data DIR":                             "mail",
		"dead retry shop/orders --data DIR --dry-run":                   "",
		"erase shop/orders ada --data DIR --dry-run":                    "2",
	})
}

func TestReplayAfterACrashChangesNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := serveData(t, dir, nil)
	s.post(t, 0, 3)
	_ = s.end(syscall.SIGKILL)
	wantReadOnly(t, dir, map[string]string{"replay shop/orders --data DIR": `"data":2`})
}

func TestReadingCreatesNoMissingHistoryFolder(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	noError(t, serveData(t, dir, nil).end(syscall.SIGTERM))
	noError(t, os.RemoveAll(filepath.Join(dir, "history")))
	config := writeFile(t, "evtlog.yaml", fmt.Sprintf("archive: {file: %q, bucket: %q}", filepath.Join(dir, "archive.db"), filepath.Join(dir, "history")))
	wantReadOnly(t, dir, map[string]string{
		"archive verify --data DIR":                    "ok",
		"backup --data DIR --to NEW":                   "",
		"serve shop/orders --check --config " + config: "history",
	})
}

func TestReplayIntoAClosedPipeLeavesNoTemporaryFiles(t *testing.T) {
	t.Parallel()
	dir, temporary := t.TempDir(), t.TempDir()
	s := serveData(t, dir, nil)
	s.post(t, 0, 1)
	noError(t, s.end(syscall.SIGTERM))
	reader, writer, err := os.Pipe()
	noError(t, err)
	defer writer.Close()
	noError(t, reader.Close())
	var stderr strings.Builder
	cmd := exec.CommandContext(wait.Context(t), os.Args[0], "replay", "shop/orders", "--data", dir)
	cmd.Env = append(s.Env, "TMPDIR="+temporary)
	cmd.Stdout, cmd.Stderr = writer, &stderr
	_ = cmd.Run()
	left, err := os.ReadDir(temporary)
	noError(t, err)
	if len(left) > 0 || stderr.Len() > 0 {
		t.Errorf("replay has left %v, and printed %q", left, &stderr)
	}
}
