package main

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// growByZeroBytes imitates a power cut: the files have grown, but their last block was not written.
func growByZeroBytes(t *testing.T, dir string) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(dir, "redis", "appendonlydir", "*.incr.aof"))
	if len(paths) != 1 {
		t.Fatalf("the increments are %q", paths)
	}
	content, err := os.ReadFile(paths[0])
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(paths[0], append(content, make([]byte, 512)...), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestDataStartsAfterAPowerCutAndEraseReachesItsFiles(t *testing.T) {
	t.Parallel()
	const address = "ada@example.com"
	dir := t.TempDir()
	s := serveData(t, dir, nil)
	s.post(t, 0, 3)
	_ = s.end(syscall.SIGKILL)
	growByZeroBytes(t, dir)

	s = serveData(t, dir, nil)
	wantNumbers(t, 3, "--server", s.url)
	wantExit(t, exitOK, "", `"`+address+`"`, "append", "shop/orders", "--key", "ada", "--server", s.url)
	s.post(t, 3, 4)
	_ = s.end(syscall.SIGTERM)

	wantExit(t, exitOK, "", "", "erase", "shop/orders", "ada", "--data", dir, "--yes")
	_ = filepath.WalkDir(filepath.Join(dir, "redis"), func(path string, _ fs.DirEntry, _ error) error {
		if content, _ := os.ReadFile(path); bytes.Contains(content, []byte(address)) {
			t.Errorf("%s has the erased address", path)
		}
		return nil
	})
	wantNumbers(t, 4, "--data", dir)
}
