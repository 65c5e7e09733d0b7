package logfile

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

const (
	feed  evtlog.StreamName = "cm/feed"
	other evtlog.StreamName = "cm/other"
)

// TestMain runs a child if the test binary was started as one, else the tests, and
// then looks for goroutines left behind.
func TestMain(m *testing.M) {
	if role := os.Getenv("EVTLOG_VOLUME_CHILD"); role != "" {
		if err := children[role](os.Getenv("EVTLOG_VOLUME_PATH")); err != nil {
			fmt.Println("child:", err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// openAt opens a volume and closes it at the end of the test.
func openAt(t testing.TB, path string) *Volume {
	t.Helper()
	v, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := v.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return v
}

// open makes a volume that must be sound at the end of the test.
func open(t testing.TB) *Volume {
	t.Helper()
	v := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	t.Cleanup(func() { verify(t, v) })
	return v
}

func verify(t testing.TB, v *Volume) archive.Report {
	t.Helper()
	rep, err := v.Verify(context.Background())
	if err != nil {
		t.Errorf("verify: %v", err)
	}
	return rep
}

// id returns the id of record n, the zero ID for 0.
func id(n int) evtid.ID {
	if n == 0 {
		return evtid.ID{}
	}
	return archivetest.ID(n)
}

// appendTo appends the records numbered from..to.
func appendTo(t testing.TB, v *Volume, stream evtlog.StreamName, from, to int) {
	t.Helper()
	w, err := v.Append(t.Context(), stream, id(from-1), archivetest.Records(from, to))
	if err != nil || w != id(to) {
		t.Fatalf("append %d..%d: %v %v", from, to, w, err)
	}
}

// read returns the records of a range.
func read(v *Volume, stream evtlog.StreamName, r archive.Range) (records []evtlog.Record, err error) {
	for rec, err := range v.Read(context.Background(), stream, r) {
		if err != nil {
			return records, err
		}
		records = append(records, rec)
	}
	return records, nil
}

// holds returns an error unless the stream has exactly the records 1..last.
func holds(v *Volume, stream evtlog.StreamName, last int) error {
	got, err := read(v, stream, archive.Range{})
	if err != nil {
		return err
	}
	same := slices.EqualFunc(got, archivetest.Records(1, last), func(a, b evtlog.Record) bool {
		return a.ID == b.ID && slices.Equal(a.Fields, b.Fields)
	})
	if !same {
		return fmt.Errorf("%s has %d records, not exactly 1 to %d", stream, len(got), last)
	}
	return nil
}

func wantHolds(t testing.TB, v *Volume, stream evtlog.StreamName, last int) {
	t.Helper()
	if err := holds(v, stream, last); err != nil {
		t.Fatal(err)
	}
}

func wantError(t testing.TB, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: error %v; want %v", what, err, want)
	}
}
