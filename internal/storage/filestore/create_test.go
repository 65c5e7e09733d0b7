package filestore

import (
	"os"
	"path/filepath"
	"testing"
)

// Two processes can both find that the file is missing. The slower process must keep the other's file.
func TestCreateKeepsAnExistingFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "archive.db")
	store := openAt(t, path)
	appendTo(t, store, feed, 1, 3)
	wantError(t, "create", create(path), nil)
	wantError(t, "Close", store.Close(), nil)
	wantRecords(t, openAt(t, path), feed, 3)
	if files, err := os.ReadDir(dir); len(files) != 1 {
		t.Errorf("the directory contains %v, %v", files, err)
	}
}
