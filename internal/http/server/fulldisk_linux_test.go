package server

import (
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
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
	for {
		id, err := stream.Append(ctx, evtlog.F("noise", string(noise())))
		if errors.Is(err, evtlog.ErrNoSpace) && errors.As(err, new(*evtlog.RejectedError)) {
			break
		}
		if err != nil {
			t.Fatalf("a full disk has not rejected the append: %v", err)
		}
		acknowledged = append(acknowledged, id)
	}
	readyz := func() string { return get(t, "http://"+s.health.address+"/readyz") }
	wait.For(t, "/readyz to name the disk", func() bool { return strings.Contains(readyz(), "no space left") })

	effect := startEffect(t, stream, acknowledged[0])
	wait.For(t, "DoFor to try again", func() bool { return stream.Admin().Stats().Rejected >= 3 || len(effect) > 0 })
	lift()
	if err := <-effect; err != nil {
		t.Fatalf("DoFor has not waited for space: %v", err)
	}
	var stored []evtid.ID
	for _, r := range evtlogtest.Records(t, stream) {
		stored = append(stored, r.ID)
	}
	if beforeEffect := stored[:len(stored)-1]; !slices.Equal(beforeEffect, acknowledged) {
		t.Errorf("the stream contains %v, want %v", beforeEffect, acknowledged)
	}
	wait.For(t, "/readyz to recover", func() bool { return readyz() == "ready\n" })
}

func noise() []byte {
	data := make([]byte, 100<<10)
	rand.Read(data)
	return data
}

// startEffect writes a large effect in the background, and delivers the error of DoFor.
func startEffect(t *testing.T, stream *runtime.Stream, cause evtid.ID) <-chan error {
	entities := evtlogtest.Entities(t, stream, entity.Config[int, []byte]{Apply: func(*int, []byte) {}})
	ctx, result := wait.Context(t), make(chan error, 1)
	go func() {
		delivery := evtlog.Delivery{Record: evtlog.Record{ID: cause}, Stream: stream.Name()}
		_, err := entities.DoFor(ctx, "ada", delivery, "grow", func(int) ([][]byte, error) {
			return [][]byte{append(noise(), noise()...)}, nil
		})
		result <- err
	}()
	return result
}
