package server

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// limitFiles lets no file of this process grow beyond 1 MiB. Unlike a small disk,
// that needs no rights. The test must not be parallel.
func limitFiles(t *testing.T) (lift func()) {
	var old unix.Rlimit
	if err := unix.Prlimit(0, unix.RLIMIT_FSIZE, nil, &old); err != nil {
		t.Fatal(err)
	}
	lift = func() { _ = unix.Prlimit(0, unix.RLIMIT_FSIZE, &old, nil) }
	t.Cleanup(lift)
	if err := unix.Prlimit(0, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: 1 << 20, Max: old.Max}, nil); err != nil {
		t.Fatal(err)
	}
	return lift
}

func TestServerReportsFullDiskAndRecovers(t *testing.T) {
	ctx := wait.Context(t)
	s := start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}}})
	stream := s.rt.Stream("a/b")
	lift := limitFiles(t)

	var acknowledged []evtid.ID
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		for range 15 {
			noise := make([]byte, 100<<10)
			rand.Read(noise)
			id, err := stream.Append(ctx, evtlog.F("noise", string(noise)))
			if err != nil {
				t.Errorf("an append has not waited for space: %v", err)
				return
			}
			acknowledged = append(acknowledged, id)
		}
	})
	readyz := func() string { return get(t, "http://"+s.health.address+"/readyz") }
	wait.For(t, "/readyz to name the disk", func() bool { return strings.Contains(readyz(), "no space left") })
	wait.For(t, "an append to name the disk", func() bool {
		brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		defer cancel()
		_, err := stream.Append(brief, evtlog.F("n", "1"))
		return errors.Is(err, evtlog.ErrNoSpace)
	})

	lift()
	writer.Wait()
	for _, id := range acknowledged {
		if err := stream.WaitArchived(ctx, id); err != nil {
			t.Error(err)
		}
	}
	wait.For(t, "/readyz to recover", func() bool { return readyz() == "ready\n" })
}
