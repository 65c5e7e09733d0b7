package runtime

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/archiver"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

var errArchiveAway = errors.New("the archive is away")

func takeAway(store *archivetest.Memory) {
	store.SetHook(func(context.Context, archivetest.Step) error { return errArchiveAway })
}

func wantArchivedAtStop(t *testing.T, rt *Runtime, store archive.Archive) {
	t.Helper()
	ids := appendSized(t, rt.Stream("q/s"), 50, 1)
	if err := rt.Stop(t.Context()); err != nil {
		t.Error(err)
	}
	if w, err := store.Watermark(t.Context(), "q/s"); err != nil || w != ids[49] {
		t.Errorf("archived through %q, want %s: %v", w, ids[49], err)
	}
}

func TestStopArchivesTheRest(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]Durability{"default": 0, "commit": Commit, "window": Batch(1000)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := StreamConfig{Name: "q/s", Archive: archivetest.NewMemory(), Durability: durability}
			srv, holder, log := withStream(t, s)
			if err := log.Sweep(t.Context()); err != nil { // takes the lease
				t.Fatal(err)
			}
			standby := onServer(t, srv, s)
			wantArchivedAtStop(t, standby, s.Archive)
			wantArchivedAtStop(t, holder, s.Archive)
		})
	}
}

func TestStopReportsRecordsThatAreNotArchived(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	_, rt, log := withStream(t, StreamConfig{Archive: store})
	takeAway(store)
	id := appended(t, log)
	var away *archiver.ArchiveError
	if err := rt.Stop(t.Context()); !errors.As(err, &away) || away.Oldest != id {
		t.Errorf("Stop returned %v", err)
	}
}

// askedArchive calls asked after each reply with a watermark.
type askedArchive struct {
	archive.Archive
	asked func()
}

func (a askedArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	defer a.asked()
	return a.Archive.Watermark(ctx, stream)
}

func TestReadsFromRedisWhileTheArchiveIsAway(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	srv, writer, log := withStream(t, StreamConfig{Archive: store, Retention: evtlog.KeepLast(15)})
	ids := appendSized(t, log, 20, 1)
	if err := errors.Join(log.Sweep(t.Context()), writer.Stop(t.Context())); err != nil {
		t.Fatal(err)
	}
	asked := make(chan struct{})
	rt := onServer(t, srv, StreamConfig{Name: "q/s", ReadOnly: true, Archive: askedArchive{store, sync.OnceFunc(func() { close(asked) })}})
	<-asked
	_ = rt.system.Stop(t.Context()) // waits for the empty read
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	takeAway(store)
	want := func(what string, after evtid.ID, ids []evtid.ID, wantErr error) {
		if got, err := readIDs(t, rt.Stream("q/s"), evtlog.Window{After: after}); !errors.Is(err, wantErr) || !slices.Equal(got, ids) {
			t.Errorf("%s: %d records, %v; want %d, %v", what, len(got), err, len(ids), wantErr)
		}
	}
	want("in redis", ids[9], ids[10:], nil)
	want("trimmed", ids[2], nil, errArchiveAway)
	srv.Do("XTRIM", log.name.Key(), "MAXLEN", "5")
	want("trimmed by another program", ids[9], nil, errArchiveAway)
}

func TestReadWithoutTheArchiveReportsOnlyRealGaps(t *testing.T) {
	t.Parallel()
	srv, writer, log := withStream(t, StreamConfig{Archive: archivetest.NewMemory()})
	ids := appendSized(t, log, 3, 1)
	if err := writer.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	rt := onServer(t, srv, StreamConfig{Name: "q/s"})
	log = rt.Stream("q/s")
	want := func(what string, wantErr error) {
		for _, after := range []evtid.ID{{}, archivetest.ID(1)} {
			for _, reverse := range []bool{false, true} {
				if got, err := readIDs(t, log, evtlog.Window{After: after, Reverse: reverse}); !errors.Is(err, wantErr) || err == nil && len(got) != len(ids) {
					t.Errorf("%s: read after %q, reverse %t: %d records, %v", what, after, reverse, len(got), err)
				}
			}
			for _, err := range log.Follow(t.Context(), after) {
				if !errors.Is(err, wantErr) {
					t.Errorf("%s: follow after %q: %v", what, after, err)
				}
				break
			}
		}
	}
	want("nothing trimmed", nil)
	srv.Do("XTRIM", log.name.Key(), "MAXLEN", "2")
	want("trimmed by another program", evtlog.ErrUnreachable)
	srv.Do("DEL", log.name.Key())
	appended(t, log)
	want("deleted", evtlog.ErrUnreachable)
}
