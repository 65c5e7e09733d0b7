package objectstore

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog/archive"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// create writes a file as another program would.
func create(t *testing.T, d *dirStore, name string) {
	t.Helper()
	check(t, os.MkdirAll(filepath.Dir(d.path(name)), 0o750))
	check(t, os.WriteFile(d.path(name), []byte(name), 0o600))
}

func listNames(t *testing.T, d *dirStore, after string, limit int) (names []string) {
	t.Helper()
	list, err := d.List(t.Context(), "", after, limit)
	check(t, err)
	for _, o := range list {
		names = append(names, o.Name)
	}
	return names
}

func TestDirectoryIsListedInNameOrderFromAnyName(t *testing.T) {
	t.Parallel()
	d := &dirStore{root: t.TempDir()}
	names := []string{"p", "q-1/s/1", "q/s.dead/1", "q/s/1", "q/s/10", "q/s/2", "q/s2/1", "r"}
	for _, name := range append([]string{".lock", "lost+found/1"}, names...) {
		create(t, d, name)
	}
	for _, after := range append([]string{"", "q", "q/s/", "q/s/3"}, names...) {
		want := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name <= after })
		for _, limit := range []int{1, 2, math.MaxInt} {
			if got := listNames(t, d, after, limit); !slices.Equal(got, want[:min(limit, len(want))]) {
				t.Errorf("%d after %q: %v", limit, after, got)
			}
		}
	}
}

func TestLargeFolderIsReadAgainOnlyAfterAChange(t *testing.T) {
	t.Parallel()
	d := &dirStore{root: t.TempDir()}
	for i := range minCachedNames {
		create(t, d, fmt.Sprint("s/z", i))
	}
	expectFirst := func(why string, modified time.Time, want string) {
		t.Helper()
		check(t, os.Chtimes(d.path("s"), modified, modified))
		if got := listNames(t, d, "", 1); !slices.Equal(got, []string{want}) {
			t.Errorf("%s: %v, want %s", why, got, want)
		}
	}
	old, older, unsettled := time.Now().Add(-time.Hour), time.Now().Add(-2*time.Hour), time.Now().Add(time.Hour)
	expectFirst("the first listing", older, "s/z0")
	create(t, d, "s/y")
	expectFirst("a folder that looks unchanged", older, "s/z0")
	expectFirst("a change by another program", old, "s/y")
	check(t, d.Put(t.Context(), archive.Object{Name: "s/x"}, []byte("x")))
	expectFirst("a change by this store", old, "s/x")
	expectFirst("a recent change", unsettled, "s/x")
	create(t, d, "s/w")
	expectFirst("a second change with the same time", unsettled, "s/w")
}
