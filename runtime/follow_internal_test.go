package runtime

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The stream was deleted. Follow from an old cursor yields one evtlog.BeyondEndError, and then the
// records that are appended from now on.
func TestFollowBeyondTheEnd(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{})
	ctx := wait.Context(t)
	appendOne(t, log)
	cursor := appendOne(t, log)
	srv.Do("DEL", "emq:{q}:stream:s")
	reported, caughtUp := 0, false
	var next evtid.ID
	for page, err := range FollowPages(ctx, log, cursor) {
		var beyond *evtlog.BeyondEndError
		switch {
		case errors.As(err, &beyond):
			reported++
			if beyond.Cursor != cursor || !beyond.Last.IsZero() || !errors.As(err, new(*evtlog.BeyondEndError)) || !strings.Contains(err.Error(), cursor.String()) {
				t.Errorf("got %v", err)
			}
			continue
		case err != nil:
			t.Fatal(err)
		case len(page.Records) == 0:
			caughtUp = page.UpToDate
			next = appendOne(t, log)
			continue
		}
		if page.Records[0].ID != next {
			t.Errorf("given %s, want %s", page.Records[0].ID, next)
		}
		break
	}
	if reported != 1 || !caughtUp || next.IsZero() {
		t.Errorf("reported %d times, caught up %v, appended %v", reported, caughtUp, next)
	}
}

// A cursor above the newest record immediately causes an error that contains the end of the log.
func TestFollowReportsTheNewEnd(t *testing.T) {
	t.Parallel()
	_, _, log := startWithStream(t, StreamConfig{})
	last := appendOne(t, log)
	cursor, err := evtid.Make(last.Time().Add(time.Hour).UnixMilli(), 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	for _, err := range FollowPages(t.Context(), log, cursor) {
		var beyond *evtlog.BeyondEndError
		if !errors.As(err, &beyond) || beyond.Last != last || beyond.End() != last {
			t.Errorf("got %v", err)
		}
		break
	}
}

// The stream was deleted, but everything up to the cursor is archived.
func TestFollowFromAnArchivedCursor(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{Durability: Commit, Archive: archivetest.NewMemory()})
	appendOne(t, log)
	cursor := appendOne(t, log)
	if err := log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	srv.Do("FLUSHALL")
	for page, err := range FollowPages(t.Context(), log, cursor) {
		if err != nil || !page.UpToDate {
			t.Errorf("%+v, %v; want to be up to date", page, err)
		}
		break
	}
}

// A follower that starts at a record which another process has just appended must not receive a
// BeyondEndError.
func TestFollowAcceptsCursorOfFreshAppend(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{})
	other := startOnServer(t, srv, StreamConfig{ReadOnly: true})
	for range 200 {
		for page, err := range FollowPages(t.Context(), other.Stream("q/s"), appendOne(t, log)) {
			if err != nil || !page.UpToDate {
				t.Fatalf("%+v, %v; want to be up to date", page, err)
			}
			break
		}
	}
}

// If the runtime ends while a follower reads, the sequence ends, and the error of the
// broken read is not yielded.
func TestFollowEndsQuietlyWithTheRuntime(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	_, rt, log := startWithStream(t, StreamConfig{Retention: evtlog.KeepLast(1), Archive: store, Durability: Batch(10_000)})
	appendSized(t, log, 2, 1) // only the archive has the first one
	if err := log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	store.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step != archivetest.BeforeRead {
			return nil
		}
		rt.end()
		return errors.New("the connection was closed")
	})
	for page, err := range FollowPages(t.Context(), log, evtid.ID{}) {
		t.Errorf("%+v, %v", page, err)
		break
	}
}
