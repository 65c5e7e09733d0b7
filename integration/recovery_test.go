package integration

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// lockedArchive rejects appends while it is locked, like archive nodes that expect a different
// token.
type lockedArchive struct {
	archive.Archive
	locked atomic.Bool
}

func (a *lockedArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if a.locked.Load() {
		return evtid.ID{}, evtlog.ErrDenied
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

// fullRuntime is a runtime with every kind of component, and a follower.
type fullRuntime struct {
	*runtime.Runtime
	srv   *redistest.Server
	store *lockedArchive
	// handled and followed are sets of record IDs.
	handled, followed sync.Map
}

func startFullRuntime(t *testing.T) *fullRuntime {
	f := &fullRuntime{srv: redistest.Start(t), store: &lockedArchive{Archive: openArchiveFile(t)}}
	f.srv.Do("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
	f.Runtime = start(t, fixture.Process{
		Redis:       runtime.Redis{URL: "redis://app:secret@" + f.srv.Addr},
		Supervision: supervise.Policy{MaxRestarts: -1},
		Streams:     []runtime.StreamConfig{{Name: streamName, Archive: f.store, Durability: runtime.Batch(10_000)}, {Name: "q/short", Retention: evtlog.KeepLast(10)}},
		Consumers: []fixture.Consumer{{Stream: streamName, Group: "g", Handler: func(_ context.Context, d evtlog.Delivery) error {
			f.handled.Store(d.ID, nil)
			return nil
		}}},
	})
	var follower sync.WaitGroup
	t.Cleanup(follower.Wait)
	follower.Go(func() {
		for rec := range f.Stream(streamName).Follow(t.Context(), evtid.ID{}) {
			f.followed.Store(rec.ID, nil)
		}
	})
	return f
}

// expectWorking appends a record, and waits until it is handled, followed and archived.
func (f *fullRuntime) expectWorking(t *testing.T) {
	t.Helper()
	id := appendN(t, f.Stream(streamName), 1)[0]
	wait.For(t, "the record is handled, followed and archived, and all components are ready", func() bool {
		_, handled := f.handled.Load(id)
		_, followed := f.followed.Load(id)
		w, _ := f.store.Watermark(t.Context(), streamName)
		return handled && followed && w == id && f.Health().OK()
	})
}

// awaitDegraded appends until a component whose path contains part is degraded with the error
// reason.
func (f *fullRuntime) awaitDegraded(t *testing.T, part string, reason error) {
	t.Helper()
	wait.For(t, part+" is degraded: "+reason.Error(), func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, _ = f.Stream(streamName).Append(ctx, evtlog.F("v", "meanwhile"))
		return slices.ContainsFunc(f.Health().Components, func(n runtime.Component) bool {
			if n.State == notice.Failed {
				t.Fatal(n.Err)
			}
			return strings.Contains(n.Path, part) && n.State == notice.Degraded && errors.Is(n.Err, reason)
		})
	})
}

// onServer returns a step that sends commands, and then drops the connections of the runtime.
func onServer(commands ...string) func(*fullRuntime) {
	return func(f *fullRuntime) {
		for _, c := range commands {
			f.srv.Do(strings.Fields(c)...)
		}
		f.srv.Do("CLIENT", "KILL", "USER", "app")
	}
}

func TestComponentsRecoverFromEveryRejection(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	const all = "q/s/publisher archiver group/"
	for what, c := range map[string]struct {
		begin, end func(*fullRuntime)
		reason     error
		degraded   string
	}{
		"login":       {onServer("ACL SETUSER app off"), onServer("ACL SETUSER app on"), evtlog.ErrDenied, all + " retention"},
		"permissions": {onServer("ACL SETUSER app -@stream"), onServer("ACL SETUSER app +@all"), evtlog.ErrDenied, all},
		"wrong type":  {onServer("SET " + key + " text"), onServer("DEL " + key), evtlog.ErrWrongType, all},
		"memory":      {onServer("CONFIG SET maxmemory 1"), onServer("CONFIG SET maxmemory 0"), evtlog.ErrOutOfMemory, "publisher"},
		"replica":     {onServer("REPLICAOF 127.0.0.1 1"), onServer("REPLICAOF NO ONE"), evtlog.ErrReadOnlyReplica, all},
		"disk": {func(f *fullRuntime) {
			_ = os.RemoveAll(f.srv.Dir)
			f.srv.Do("CONFIG", "SET", "save", "3600 1")
			f.srv.Do("BGSAVE")
		}, onServer("CONFIG SET stop-writes-on-bgsave-error no"), evtlog.ErrNotPersisting, "publisher archiver"},
		"archive": {func(f *fullRuntime) { f.store.locked.Store(true) }, func(f *fullRuntime) { f.store.locked.Store(false) }, evtlog.ErrDenied, "archiver"},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			f := startFullRuntime(t)
			f.expectWorking(t)
			c.begin(f)
			for part := range strings.FieldsSeq(c.degraded) {
				f.awaitDegraded(t, part, c.reason)
			}
			c.end(f)
			f.expectWorking(t)
		})
	}
}

// The followers of all streams share one connection.
func TestUnreadableStreamDoesNotStopOtherFollowers(t *testing.T) {
	t.Parallel()
	f := startFullRuntime(t)
	broken := f.Stream("q/short")
	f.srv.Do("SET", "emq:{q}:stream:short", "text")
	repaired := false
	for _, err := range broken.Follow(testContext(t), evtid.ID{}) {
		if err == nil {
			return
		}
		if repaired {
			continue
		}
		for range 3 {
			id := appendN(t, f.Stream(streamName), 1)[0]
			wait.For(t, "the other stream is followed", func() bool { _, ok := f.followed.Load(id); return ok })
		}
		f.srv.Do("DEL", "emq:{q}:stream:short")
		appendN(t, broken, 1)
		repaired = true
	}
	t.Error("the follower of the repaired stream got no record")
}

func TestSubscriberLearnsOfARejectedLogin(t *testing.T) {
	t.Parallel()
	f := startFullRuntime(t)
	announcements, err := f.Subscribe(wait.Context(t), queue)
	if err != nil {
		t.Fatal(err)
	}
	onServer("ACL SETUSER app off")(f)
	for _, err = range announcements {
		if errors.Is(err, evtlog.ErrDenied) {
			break
		}
	}
	if !errors.Is(err, evtlog.ErrDenied) {
		t.Errorf("the last error is %v", err)
	}
	onServer("ACL SETUSER app on")(f)
	f.expectWorking(t)
}

func TestRuntimeStartsAboveTheMemoryLimit(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	first, log := startWithStream(t, srv, runtime.StreamConfig{})
	ids := appendN(t, log, 50)
	stop(t, first)
	srv.Do("DEL", "{emq}:version", "{emq}:writers")
	srv.Do("CONFIG", "SET", "maxmemory", "1")

	handled := newRecorder()
	startRecordedConsumer(t, srv, "new", nil, time.Hour, handled, func(evtlog.Delivery) {})
	waitUntilCaughtUp(t, srv, "new")
	handled.check(t, ids)
	if err := openRedisLog(t, srv).Group("new").SetPaused(t.Context(), true); err != nil {
		t.Errorf("pause: %v", err)
	}

	_, log = startWithStream(t, srv, runtime.StreamConfig{Retention: evtlog.KeepLast(10), Archive: openArchiveFile(t), Durability: runtime.Batch(10_000)})
	if err := log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	if live, all := srv.Do("XLEN", key), len(collect(t, log, evtlog.Window{})); live != ":10" || all != len(ids) {
		t.Errorf("%s records are in Redis and %d readable, want 10 and %d", live, all, len(ids))
	}
}
