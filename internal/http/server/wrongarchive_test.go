package server

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// An empty Redis cannot reveal a wrong archive, so the configuration itself must do that.

func newArchiveFile(t *testing.T) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "archive.db")
	file, err := archivefile.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	file.Close()
	return path
}

func TestWrongPathDoesNotBecomeAnEmptyArchive(t *testing.T) {
	t.Parallel()
	path := newArchiveFile(t)
	mistyped := Archive{File: path + "x"}
	if err := mistyped.check(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the check returned %v", err)
	}
	if _, _, err := mistyped.open(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("opening returned %v", err)
	}
	if _, err := archivefile.Create(path); !errors.Is(err, fs.ErrExist) {
		t.Errorf("creating an existing file returned %v", err)
	}
}

func TestNodesOfAnotherClusterAreRejected(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	node, err := replica.Start(ctx, replica.Config{
		Dir: t.TempDir(), Name: "a", Cluster: "staging", Bootstrap: true, Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Stop(context.Background())
	store, closer, err := Archive{Nodes: []string{node.Address()}, Cluster: "production"}.open()
	if err != nil {
		t.Fatal(err)
	}
	defer closer.Close()
	if _, err := store.Watermark(ctx, "a/b"); !errors.Is(err, replicaapi.ErrForeignCluster) {
		t.Errorf("reading returned %v", err)
	}
}
