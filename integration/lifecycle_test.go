package integration

import (
	"context"
	"errors"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// archivedDeployment returns a Redis server and an archive that contain three records. No process
// has the stream open.
func archivedDeployment(t *testing.T) (*redistest.Server, archive.Archive) {
	t.Helper()
	srv, store := redistest.Start(t), openArchiveFile(t)
	rt, log := startWithStream(t, srv, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	appendAndArchive(t, log, 3, "x")
	stop(t, rt)
	return srv, store
}

// The other archive is ahead, and Redis contains no record that could be compared with it.
func TestRemovalsRejectTheArchiveOfAnotherDeployment(t *testing.T) {
	t.Parallel()
	srv, _ := archivedDeployment(t)
	otherSrv, other := archivedDeployment(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{Archive: other, ReadOnly: true})
	ctx := testContext(t)
	_, trimErr := log.Trim(ctx, evtlog.KeepLast(1))
	srv.Do("XTRIM", key, "MAXLEN", "0")
	_, eraseErr := log.Erase(ctx, "ada")
	for call, err := range map[string]error{"Trim": trimErr, "Erase": eraseErr, "Delete": log.Delete(ctx)} {
		if !errors.As(err, new(*recovery.WrongArchiveError)) {
			t.Errorf("%s: %v", call, err)
		}
	}
	_, otherLog := startWithStream(t, otherSrv, runtime.StreamConfig{Archive: other, ReadOnly: true})
	if n := len(collect(t, otherLog, evtlog.Window{})); n != 3 || srv.Do("EXISTS", key) != ":1" {
		t.Errorf("something was removed; the other deployment has %d records", n)
	}
}

// beforeDrop is an archive that calls a function before it drops the records of the test's stream.
type beforeDrop struct {
	archive.Archive
	call func()
}

func (a beforeDrop) Drop(ctx context.Context, s evtlog.StreamName, f archive.Floor, keys ...archive.KeySpan) error {
	if s == streamName {
		a.call()
	}
	return a.Archive.Drop(ctx, s, f, keys...)
}

// A read begins while the stream is gone from Redis but still in the archive, as after a wipe.
func TestReaderDoesNotRecoverAStreamThatIsBeingDeleted(t *testing.T) {
	t.Parallel()
	srv, store := archivedDeployment(t)
	_, reader := startWithStream(t, srv, runtime.StreamConfig{Archive: store, ReadOnly: true})
	ctx, read := testContext(t), make(chan error, 1)
	_, log := startWithStream(t, srv, runtime.StreamConfig{ReadOnly: true, Archive: beforeDrop{store, func() {
		before := srv.Calls()["hmget"]
		go func() {
			_, err := reader.Admin().End(ctx)
			read <- err
		}()
		wait.For(t, "the reader to poll the epoch", func() bool { return len(read) > 0 || srv.Calls()["hmget"] > before+30 })
	}}})
	if err := errors.Join(log.Delete(ctx), wait.Receive(t, "the read", read)); err != nil {
		t.Fatal(err)
	}
	if n := srv.Do("EXISTS", key, redislog.EpochKey(streamName), streamName.Archived()); n != ":0" {
		t.Errorf("%s Redis keys are left", n)
	}
}

// The archive is lost and Redis has restarted, so no recovery can make the stream ready.
func TestReconcileReplacesTheArchiveOfAWaitingStream(t *testing.T) {
	t.Parallel()
	srv, _ := archivedDeployment(t)
	ctx, replacement := testContext(t), openArchiveFile(t)
	if err := openRedisLog(t, srv).Epoch().End(ctx); err != nil {
		t.Fatal(err)
	}
	_, log := startWithStream(t, srv, runtime.StreamConfig{Archive: replacement, Durability: runtime.Batch(10_000)})
	if err := log.Admin().Reconcile(ctx); err != nil {
		t.Fatal(err)
	}
	appendAndArchive(t, log, 1, "x")
	if n := len(collect(t, log, evtlog.Window{})); n != 4 {
		t.Errorf("%d of 4 records can be read", n)
	}
}
