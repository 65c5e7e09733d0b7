package keys_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// redisKeyOf returns the Redis key of an idempotency key that sendWithoutIfLast has used.
func redisKeyOf(request string) string {
	return redislog.IdempotencyKey(name, wire.NewIdempotencyTag("", request, nil).Hash)
}

// createAndClose leaves an empty stream that is ready, and that no process archives.
func createAndClose(t *testing.T, url string, cfg runtime.StreamConfig) {
	t.Helper()
	s := open(t, url, cfg)
	check(t, s.Admin().Create(wait.Context(t)))
	check(t, s.Close(wait.Context(t)))
}

func TestWindowStartsWhenTheRecordIsArchived(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	cfg := runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000), IdempotencyWindow: 10 * time.Millisecond}
	createAndClose(t, srv.URL(), cfg)
	writer := open(t, srv.URL(), runtime.StreamConfig{ExternalArchive: true, IdempotencyWindow: cfg.IdempotencyWindow})
	id := plain.first(t, writer, "payment")
	srv.Do("SET", "outage", "", "PX", "30")
	wait.For(t, "three windows", func() bool { return srv.Do("EXISTS", "outage") == ":0" })
	plain.wantDuplicate(t, writer, "payment", id)

	archiveAll(t, open(t, srv.URL(), cfg))
	wait.For(t, "the end of the window", func() bool { return srv.Do("EXISTS", redisKeyOf("payment")) == ":0" })
}

// addToRedis stores a record in Redis under its own ID, as an append at the time of that ID would have.
func addToRedis(srv *redistest.Server, r evtlog.Record) {
	command := []string{"XADD", name.Key(), r.ID.Entry(), "id", r.ID.String()}
	for _, f := range r.Fields {
		command = append(command, f.Name, f.Value)
	}
	srv.Do(command...)
}

// wipingArchive calls wipe after it has stored records of the stream, before the archiver learns of that.
type wipingArchive struct {
	archive.Archive
	wipe func()
}

func (a wipingArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if stream == name {
		defer a.wipe()
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

// The window is an hour, and the archive returns after three hours.
func TestKeysThatWereArchivedAfterAnOutageAreRestored(t *testing.T) {
	t.Parallel()
	for how, endOutage := range map[string]func(*testing.T, *redistest.Server, archive.Archive, evtid.ID, []evtlog.Record) archive.Archive{
		"the archiver catches up": func(_ *testing.T, _ *redistest.Server, store archive.Archive, _ evtid.ID, _ []evtlog.Record) archive.Archive {
			return store
		},
		"Redis is lost before the watermark is published": func(_ *testing.T, srv *redistest.Server, store archive.Archive, _ evtid.ID, _ []evtlog.Record) archive.Archive {
			return wipingArchive{store, func() { srv.Do("FLUSHALL") }}
		},
		"an abandoned write arrives": func(t *testing.T, _ *redistest.Server, store archive.Archive, prev evtid.ID, backlog []evtlog.Record) archive.Archive {
			_, err := store.Append(wait.Context(t), name, prev, backlog)
			check(t, err)
			return store
		},
	} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			ctx, srv, store, now := wait.Context(t), redistest.Start(t), archivetest.NewMemory(), time.Now()
			prev, err := store.Append(ctx, name, none, []evtlog.Record{taggedRecord(t, "before the outage", now.Add(-4*time.Hour))})
			check(t, err)
			createAndClose(t, srv.URL(), archivedIn(store))
			backlog := []evtlog.Record{taggedRecord(t, "0", now.Add(-3*time.Hour)), taggedRecord(t, "1", now.Add(-time.Minute))}
			for _, r := range backlog {
				addToRedis(srv, r)
			}
			s := open(t, srv.URL(), archivedIn(endOutage(t, srv, store, prev, backlog)))
			archiveAll(t, s)
			_, err = s.Group("billing").Consume(ctx, func(context.Context, evtlog.Delivery) error { return nil }, runtime.ConsumerConfig{})
			check(t, err) // the new group causes a newer snapshot
			check(t, s.Close(ctx))

			s = open(t, redistest.Start(t).URL(), archivedIn(store))
			for i, r := range backlog {
				plain.wantDuplicate(t, s, strconv.Itoa(i), r.ID)
			}
			plain.first(t, s, "before the outage")
		})
	}
}

func TestBacklogOfAnOutageIsArchivedWhileRedisIsFull(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t, "--maxmemory", "100mb"), archivetest.NewMemory()
	createAndClose(t, srv.URL(), archivedIn(store))
	addToRedis(srv, taggedRecord(t, "old", time.Now().Add(-3*time.Hour)))
	store.SetHook(failAsUnavailable)
	s := open(t, srv.URL(), archivedIn(store))
	plain.first(t, s, "new")
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	defer srv.Do("CONFIG", "SET", "maxmemory", "0")
	store.SetHook(nil)
	archiveAll(t, s)
	if ttl := srv.Do("PTTL", redisKeyOf("new")); strings.HasPrefix(ttl, ":-") {
		t.Errorf("PTTL replies %s, want the rest of the window", ttl)
	}
}

// An erasure moves even the newest records to the bucket.
func TestOnlyAppendsWithAnIdempotencyKeyNeedTheBucketAfterAnErasure(t *testing.T) {
	t.Parallel()
	ctx, local, remote := wait.Context(t), archivetest.NewMemory(), s3test.Start()
	t.Cleanup(remote.Close)
	store, err := history.New(local, history.Config{Bucket: remote.URL, S3: s3.Open})
	check(t, err)
	cfg := archivedIn(store)
	cfg.Durability = runtime.Commit
	s := open(t, redistest.Start(t).URL(), cfg)
	withIfLast.first(t, s, "ada")
	inBucket := plain.first(t, s, "in the bucket")
	_, err = s.Erase(ctx, "ada")
	check(t, err)
	check(t, s.Close(ctx))

	remote.Fail(s3test.Denied)
	cfg.Archive, err = history.New(local, history.Config{Bucket: remote.URL, S3: s3.Open})
	check(t, err)
	srv := redistest.Start(t)
	s = open(t, srv.URL(), cfg)
	for range 2 {
		_, err = s.Append(ctx, event...)
		check(t, err)
		_, _, err = s.Key("bob").AppendAtomic(ctx, evtlog.Precondition{}, event)
		check(t, err)
		_, _, err = sendWithoutIfLast(ctx, s, "in the bucket")
		wantError(t, err, evtlog.ErrRecovering)
		srv.Do("HDEL", redislog.EpochKey(name), "server") // as after a restart of Redis that loses nothing
	}

	remote.Fail(nil)
	plain.wantDuplicate(t, s, "in the bucket", inBucket)
	plain.first(t, s, "another")
}

func TestWriterWithoutTheArchiveWaitsForTheKeysInTheBucket(t *testing.T) {
	t.Parallel()
	ctx, store := wait.Context(t), withBucket(t)
	s := open(t, redistest.Start(t).URL(), archivedIn(store))
	id := plain.first(t, s, "request")
	withIfLast.first(t, s, "ada")
	_, err := s.Erase(ctx, "ada")
	check(t, err)
	check(t, s.Close(ctx))

	srv := redistest.Start(t)
	open(t, srv.URL(), archivedIn(store))
	plain.wantDuplicate(t, open(t, srv.URL(), archivedElsewhere), "request", id)
}

func TestOpenRefusesCommitOnARedisThatEvicts(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t, "--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru")
	rt := start(t, srv.URL())
	cfg := runtime.StreamConfig{Name: name, Archive: archivetest.NewMemory(), Durability: runtime.Commit}
	_, err := rt.Open(ctx, cfg)
	if !errors.As(err, new(*evtlog.ConfigError)) || !strings.Contains(err.Error(), "maxmemory-policy volatile-lru") {
		t.Fatalf("Open returns %v, want a ConfigError that names the setting", err)
	}
	srv.Do("CONFIG", "SET", "maxmemory-policy", "noeviction")
	_, err = rt.Open(ctx, cfg)
	check(t, err)
}

// The record is archived, but its caller cannot learn that, and must keep retrying.
func TestUncertainRetryRestartsTheWindow(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
	cfg := archivedIn(store)
	cfg.Durability = runtime.Commit
	s := open(t, srv.URL(), cfg)
	plain.first(t, s, "payment")
	check(t, s.Close(ctx))
	s = open(t, srv.URL(), cfg)
	plain.first(t, s, "another")
	const tenMinutes = 600_000
	srv.Do("PEXPIRE", redisKeyOf("payment"), strconv.Itoa(tenMinutes))

	store.SetHook(failAsUnavailable)
	defer store.SetHook(nil)
	wait.For(t, "a new window", func() bool {
		brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		if _, _, err := sendWithoutIfLast(brief, s, "payment"); err == nil {
			t.Fatal("the retry was confirmed without the archive")
		}
		ms, _ := strconv.Atoi(strings.TrimPrefix(srv.Do("PTTL", redisKeyOf("payment")), ":"))
		return ms > tenMinutes
	})
}
