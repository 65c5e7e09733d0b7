package objectstore

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog/archive"
)

func TestChangeWaitsBrieflyForAnotherProgram(t *testing.T) {
	for name, change := range map[string]func(*testing.T, archive.ObjectStore, archive.Object) error{
		"Put": func(t *testing.T, s archive.ObjectStore, o archive.Object) error {
			return s.Put(t.Context(), o, []byte("new"))
		},
		"Delete": func(t *testing.T, s archive.ObjectStore, o archive.Object) error {
			return s.Delete(t.Context(), o.Name)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			root := t.TempDir()
			s, o := storeWithObject(t, root)
			reader, err := os.Open(filepath.Join(root, o.Name))
			if err != nil {
				t.Fatal(err)
			}
			defer reader.Close()
			if err := change(t, s, o); err == nil || !strings.Contains(err.Error(), "has the file open") {
				t.Errorf("%s while the file stays open: %v", name, err)
			}
			if _, err := os.Stat(filepath.Join(root, ".part")); err == nil {
				t.Errorf("%s has left its temporary file", name)
			}
			time.AfterFunc(time.Second, func() { reader.Close() })
			if err := change(t, s, o); err != nil {
				t.Errorf("%s while the file is open for a second: %v", name, err)
			}
		})
	}
}

func TestOwnReadsDoNotMakePutFail(t *testing.T) {
	s, o := storeWithObject(t, t.TempDir())
	var readers sync.WaitGroup
	t.Cleanup(readers.Wait)
	for range 16 {
		readers.Go(func() {
			for t.Context().Err() == nil {
				if _, err := s.Get(t.Context(), o, 0, o.Size); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 20 {
		if err := s.Put(t.Context(), o, []byte("old")); err != nil {
			t.Fatal(err)
		}
	}
}

func storeWithObject(t *testing.T, root string) (archive.ObjectStore, archive.Object) {
	t.Helper()
	s, err := Open(root, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Put(t.Context(), archive.Object{Name: "q/s/1"}, []byte("old")); err != nil {
		t.Fatal(err)
	}
	list, err := s.List(t.Context(), "q/s/", "", 1)
	if err != nil {
		t.Fatal(err)
	}
	return s, list[0]
}
