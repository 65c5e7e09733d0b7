package keys_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// archivedIn returns a stream configuration that uses store. Idempotency keys last for an hour, so
// that they cannot expire on a slow machine.
func archivedIn(store archive.Archive) runtime.StreamConfig {
	return runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), IdempotencyWindow: time.Hour}
}

// archivedElsewhere is like archivedIn for a process without the archive.
var archivedElsewhere = runtime.StreamConfig{ExternalArchive: true, IdempotencyWindow: time.Hour}

// send appends two records, with request as both the idempotency key and the record key. Its IfLast
// requires that the record key has no records yet.
func send(ctx context.Context, s *runtime.Stream, request string) (id evtlog.ID, repeated bool, err error) {
	return s.Key(request).AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: request, IfLast: &none}, event, event)
}

// sendWithoutIfLast appends one record with only an idempotency key. It omits IfLast because that
// precondition can itself require the archive.
func sendWithoutIfLast(ctx context.Context, s *runtime.Stream, request string) (id evtlog.ID, repeated bool, err error) {
	return s.AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: request}, event)
}

type sender func(context.Context, *runtime.Stream, string) (evtlog.ID, bool, error)

func (send sender) first(t *testing.T, s *runtime.Stream, request string) evtlog.ID {
	t.Helper()
	id, repeated, err := send(wait.Context(t), s, request)
	if err != nil || repeated {
		t.Fatalf("the first append of %s: repeated is %v; %v", request, repeated, err)
	}
	return id
}

func (send sender) wantDuplicate(t *testing.T, s *runtime.Stream, request string, first evtlog.ID) {
	t.Helper()
	if id, repeated, err := send(wait.Context(t), s, request); id != first || !repeated || err != nil {
		t.Errorf("the retry of %s: %s, %v, %v; want %s", request, id, repeated, err, first)
	}
}

var withIfLast, plain sender = send, sendWithoutIfLast

// post appends over HTTP with request as the idempotency key. It returns the status, the next
// offset and the Idempotent-Replayed header, separated by spaces.
func (p process) post(request, body string) string {
	p.t.Helper()
	r, err := http.NewRequestWithContext(wait.Context(p.t), http.MethodPost, p.url, strings.NewReader(body))
	check(p.t, err)
	r.Header, r.Close = http.Header{"Idempotency-Key": {request}}, true
	reply, err := http.DefaultClient.Do(r)
	check(p.t, err)
	defer reply.Body.Close()
	return strings.TrimSpace(fmt.Sprint(reply.StatusCode, " ", reply.Header.Get("Stream-Next-Offset"), " ", reply.Header.Get("Idempotent-Replayed")))
}

// archiveAll archives all records and publishes the new watermark in Redis.
func archiveAll(t *testing.T, s *runtime.Stream) {
	t.Helper()
	check(t, s.ArchiveAndTrim(wait.Context(t)))
}

// reconnect waits until the process reads from Redis again. The first command after a loss can fail.
func reconnect(t *testing.T, s *runtime.Stream) {
	t.Helper()
	wait.For(t, "the connection", func() bool { _, err := s.Admin().Info(wait.Context(t)); return err == nil })
}

var errArchiveUnavailable = errors.New("the archive is unavailable")

func failAsUnavailable(context.Context, archivetest.Step) error { return errArchiveUnavailable }

// lossyRedis is a Redis server that can lose writes. keep saves the current state if the kind of
// loss preserves any, and lose reverts the server to that state.
type lossyRedis struct {
	url        string
	keep, lose func()
}

var losses = map[string]func(t *testing.T) lossyRedis{
	"a restart of the in-process Redis": func(t *testing.T) lossyRedis {
		first, second := startInProcessRedis(t), startInProcessRedis(t)
		proxy := faultproxy.Start(t, addrOf(first.URL()))
		return lossyRedis{url: proxy.URL(), keep: func() {}, lose: func() {
			proxy.Retarget(addrOf(second.URL()))
			proxy.CutAll()
		}}
	},
	"FLUSHALL": func(t *testing.T) lossyRedis {
		srv := redistest.Start(t)
		return lossyRedis{url: srv.URL(), keep: func() {}, lose: func() { srv.Do("FLUSHALL") }}
	},
	"an old snapshot": func(t *testing.T) lossyRedis { return withSnapshot(redistest.Start(t)) },
	"an old snapshot without INFO": func(t *testing.T) lossyRedis {
		return withSnapshot(redistest.Start(t, "--rename-command", "INFO", ""))
	},
	"an old replica": func(t *testing.T) lossyRedis {
		primary := redistest.Start(t, "--repl-diskless-sync-delay", "0")
		host, port, _ := strings.Cut(primary.Addr, ":")
		follower, proxy := redistest.Start(t, "--replicaof", host, port), faultproxy.Start(t, primary.Addr)
		return lossyRedis{url: proxy.URL(), keep: func() {
			primary.Do("SET", "copied", "yes")
			wait.For(t, "the replica", func() bool { return follower.Do("EXISTS", "copied") == ":1" })
			follower.Do("REPLICAOF", "NO", "ONE")
			follower.Do("DEL", redislog.LeaseKey(name, "archive")) // avoids waiting for the lease to expire
		}, lose: func() {
			proxy.Retarget(follower.Addr)
			primary.Kill()
		}}
	},
}

func startInProcessRedis(t *testing.T) *memredis.Server {
	s, err := memredis.Start()
	check(t, err)
	t.Cleanup(s.Close)
	return s
}

func addrOf(url string) string { return strings.TrimSuffix(strings.TrimPrefix(url, "redis://"), "/0") }

func withSnapshot(srv *redistest.Server) lossyRedis {
	return lossyRedis{url: srv.URL(), keep: func() { srv.Do("SAVE") }, lose: func() {
		srv.Kill()
		srv.Restart()
		srv.Do("DEL", redislog.LeaseKey(name, "archive")) // avoids waiting for the lease to expire
	}}
}

func TestRetryAppendsNothingAfterALossOfRedis(t *testing.T) {
	t.Parallel()
	for loss, startServer := range losses {
		for _, newProcess := range []bool{false, true} {
			t.Run(fmt.Sprint(loss, " ", newProcess), func(t *testing.T) {
				t.Parallel()
				ctx, srv, store := wait.Context(t), startServer(t), archivetest.NewMemory()
				p := serve(t, srv.url, archivedIn(store))
				older := withIfLast.first(t, p.Stream, "older")
				archiveAll(t, p.Stream)
				srv.keep()
				newer, posted := withIfLast.first(t, p.Stream, "newer"), p.post("posted", "[1,2]")
				archiveAll(t, p.Stream)
				want := read(t, p.Stream, evtlog.Window{})
				if newProcess {
					check(t, p.Close(ctx))
				}

				store.SetHook(failAsUnavailable)
				srv.lose()
				if newProcess {
					p = serve(t, srv.url, archivedIn(store))
				}
				reconnect(t, p.Stream)
				_, _, err := send(ctx, p.Stream, "newer")
				wantError(t, err, errArchiveUnavailable)
				if got := p.post("posted", "[1,2]"); got != "503" {
					t.Errorf("while the archive is unavailable: %s", got)
				}

				store.SetHook(nil)
				withIfLast.wantDuplicate(t, p.Stream, "newer", newer)
				withIfLast.wantDuplicate(t, p.Stream, "older", older)
				if got := p.post("posted", "[1,2]"); got != posted+" true" {
					t.Errorf("the retry gets %q, the first request got %q", got, posted)
				}
				_, _, err = p.Key("newer").AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: "newer"}, event)
				wantError(t, err, evtlog.ErrIdempotencyMismatch)
				if got := p.post("posted", "[0,2]"); got != "422" {
					t.Errorf("other records get %s", got)
				}
				wantRecords(t, p.Stream, want...)
				plain.first(t, p.Stream, "another")
			})
		}
	}
}

func TestIdempotencyKeysAreRestoredFromEachKindOfArchive(t *testing.T) {
	t.Parallel()
	// Each function returns an archive, and a function that returns the archive after the loss.
	for kind, prepare := range map[string]func(t *testing.T) (archive.Archive, func() archive.Archive){
		"file": func(t *testing.T) (archive.Archive, func() archive.Archive) {
			path := filepath.Join(t.TempDir(), "archive.db")
			file := openFile(t, path)
			return file, func() archive.Archive {
				check(t, file.Close())
				return openFile(t, path)
			}
		},
		"node": func(t *testing.T) (archive.Archive, func() archive.Archive) {
			node, err := replica.Start(wait.Context(t), replica.Config{
				Dir: t.TempDir(), Name: "a", Cluster: "test", Bootstrap: true, Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler),
			})
			check(t, err)
			t.Cleanup(func() { _ = node.Stop(context.Background()) })
			return node.Archive(), func() archive.Archive { return node.Archive() }
		},
		"backup": func(t *testing.T) (archive.Archive, func() archive.Archive) {
			file := openFile(t, filepath.Join(t.TempDir(), "archive.db"))
			return file, func() archive.Archive {
				var tar bytes.Buffer
				dir := filepath.Join(t.TempDir(), "copy")
				check(t, backup.Write(wait.Context(t), &tar, file, backup.Contents{}))
				_, err := backup.Unpack(wait.Context(t), &tar, dir)
				check(t, err)
				return openFile(t, datadir.Dir(dir).Archive())
			}
		},
		"bucket": func(t *testing.T) (archive.Archive, func() archive.Archive) {
			hot := archivetest.NewMemory()
			store, err := history.New(hot, history.Config{Bucket: t.TempDir()})
			check(t, err)
			return store, func() archive.Archive {
				_, err := store.Erase(wait.Context(t), name, evtid.Max) // an erasure without keys only uploads to the bucket
				check(t, err)
				w, err := hot.Watermark(wait.Context(t), name)
				check(t, err)
				check(t, hot.Drop(wait.Context(t), name, archive.Floor{Dropped: w}))
				return store
			}
		},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			srv := redistest.Start(t)
			before, afterLoss := prepare(t)
			s := open(t, srv.URL(), archivedIn(before))
			id := withIfLast.first(t, s, "request")
			largest := largestRecord()
			precondition := evtlog.Precondition{IdempotencyKey: "largest"}
			last, _, err := s.AppendAtomic(wait.Context(t), precondition, largest)
			check(t, err)
			check(t, s.WaitArchived(wait.Context(t), last))
			check(t, s.Close(wait.Context(t)))
			srv.Do("FLUSHALL")

			s = open(t, srv.URL(), archivedIn(afterLoss()))
			withIfLast.wantDuplicate(t, s, "request", id)
			if again, repeated, err := s.AppendAtomic(wait.Context(t), precondition, largest); again != last || !repeated {
				t.Errorf("the retry of the largest record: %s, %v, %v", again, repeated, err)
			}
			page, err := runtime.ReadPage(wait.Context(t), s, id)
			if err != nil || len(page.Records) != 1 || !slices.Equal(page.Records[0].Fields, largest) {
				t.Errorf("the largest record has not come back as it was: %v", err)
			}
		})
	}
}

func openFile(t *testing.T, path string) *filestore.Store {
	t.Helper()
	file, err := filestore.Open(path)
	check(t, err)
	t.Cleanup(func() { _ = file.Close() })
	return file
}

// largestRecord returns a record with the maximum number of fields and bytes.
func largestRecord() []evtlog.Field {
	fields := slices.Repeat(event, evtlog.MaxFields)
	fields[0].Value += strings.Repeat("x", evtlog.MaxRecordBytes-evtlog.Size(fields))
	return fields
}

func TestIdempotentAppendsSucceedDuringArchiveOutage(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		ctx, store := wait.Context(t), archivetest.NewMemory()
		proxy := faultproxy.Start(t, addrOf(url))
		// The first key is restored from the archive of an earlier Redis.
		earlier := open(t, redistest.Start(t).URL(), archivedIn(store))
		restored := plain.first(t, earlier, "restored")
		check(t, earlier.Close(ctx))
		cfg := archivedIn(store)
		cfg.Retention = evtlog.Keep{Last: 1, Exact: true}
		s := open(t, proxy.URL(), cfg)
		trimmed := plain.first(t, s, "trimmed")
		add(t, s, 1)
		archiveAll(t, s)

		store.SetHook(failAsUnavailable)
		defer store.SetHook(nil)
		proxy.CutAll()
		reconnect(t, s)
		for i, s := range []*runtime.Stream{s, open(t, url, cfg), open(t, url, archivedElsewhere)} {
			request := strconv.Itoa(i)
			id := plain.first(t, s, request)
			for request, first := range map[string]evtlog.ID{request: id, "trimmed": trimmed, "restored": restored} {
				plain.wantDuplicate(t, s, request, first)
			}
		}
	})
}

// Deleting the stream's key leaves the idempotency key in Redis, so recovery must remove it.
func TestRetryOfALostAppendWrites(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
	s := open(t, srv.URL(), archivedIn(store))
	kept := plain.first(t, s, "kept")
	check(t, s.Close(ctx))
	plain.first(t, open(t, srv.URL(), archivedElsewhere), "lost")
	srv.Do("DEL", name.Key())

	store.SetHook(failAsUnavailable)
	s = open(t, srv.URL(), archivedIn(store))
	_, _, err := sendWithoutIfLast(ctx, s, "lost")
	wantError(t, err, evtlog.ErrRecovering)
	wantError(t, err, errArchiveUnavailable)
	store.SetHook(nil)
	plain.wantDuplicate(t, s, "kept", kept)
	wantRecords(t, s, kept, plain.first(t, s, "lost"))
}

func TestWriterWithoutTheArchiveDuplicatesNothing(t *testing.T) {
	t.Parallel()
	for _, loss := range []string{"FLUSHALL", "an old snapshot"} {
		t.Run(loss, func(t *testing.T) {
			t.Parallel()
			ctx, srv, store := wait.Context(t), losses[loss](t), archivetest.NewMemory()
			archiving, writer := open(t, srv.url, archivedIn(store)), open(t, srv.url, archivedElsewhere)
			plain.first(t, archiving, "older")
			srv.keep()
			id := plain.first(t, writer, "request")
			check(t, archiving.Close(ctx))
			srv.lose()
			reconnect(t, writer)

			brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			defer cancel()
			if id, _, err := sendWithoutIfLast(brief, writer, "request"); err == nil {
				t.Errorf("the retry has got %s while no process has the archive", id)
			}
			archiving = open(t, srv.url, archivedIn(store))
			wait.For(t, "the restore", func() bool { _, _, err := sendWithoutIfLast(ctx, writer, "another"); return err == nil })
			plain.wantDuplicate(t, writer, "request", id)
			if ids := read(t, archiving, evtlog.Window{}); len(ids) != 3 {
				t.Errorf("the log has %v", ids)
			}
		})
	}
}

// lateArchive can delay one write of the stream's records for any length of time.
type lateArchive struct {
	archive.Archive
	before atomic.Pointer[func()]
}

func (a *lateArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if stream == name {
		if before := a.before.Swap(nil); before != nil {
			(*before)()
		}
	}
	return a.Archive.Append(context.WithoutCancel(ctx), stream, prev, records)
}

func (a *lateArchive) hasReached(t *testing.T, id evtlog.ID) bool {
	w, err := a.Watermark(t.Context(), name)
	return err == nil && !w.Less(id)
}

// delayNext blocks the next write until release is called. reached is closed when that write arrives.
func (a *lateArchive) delayNext(t *testing.T) (reached <-chan struct{}, release func()) {
	entered, released := make(chan struct{}), make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	a.before.Store(new(func() {
		close(entered)
		<-released
	}))
	return entered, release
}

// For a while, the original records are in neither Redis nor the archive, so the retry and a competing
// IfLast both succeed. They are undone once the original reaches the archive.
func TestLateArchiveWriteUndoesTheAppendsThatMissedIt(t *testing.T) {
	t.Parallel()
	for _, loss := range [][]string{{"FLUSHALL"}, {"DEL", name.Key()}} {
		t.Run(loss[0], func(t *testing.T) {
			t.Parallel()
			srv, store := redistest.Start(t), &lateArchive{Archive: archivetest.NewMemory()}
			s, other := open(t, srv.URL(), archivedIn(store)), open(t, srv.URL(), archivedElsewhere)
			older := plain.first(t, s, "older")
			archiveAll(t, s)
			reached, release := store.delayNext(t)
			id := plain.first(t, s, "request")
			wait.Receive(t, "the write to the archive", reached)
			srv.Do(loss...)

			appendAfter(t, s, older)
			plain.first(t, other, "request")
			release()
			wait.For(t, "the late write", func() bool { return store.hasReached(t, id) })
			archiveAll(t, s)
			plain.wantDuplicate(t, s, "request", id)
			plain.wantDuplicate(t, other, "request", id)
			wantConflict(t, s, older, id)
			wantRecords(t, s, older, id)
		})
	}
}

// The publisher finds its attempt neither in Redis nor in the archive, and must not send it again.
func TestAppendWhoseReplyAndRecordAreLostIsUncertain(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), &lateArchive{Archive: archivetest.NewMemory()}
	proxy := faultproxy.Start(t, srv.Addr)
	s, writer := open(t, srv.URL(), archivedIn(store)), open(t, proxy.URL(), archivedElsewhere)
	older := plain.first(t, s, "older")
	archiveAll(t, s)
	reached, release := store.delayNext(t)
	failAfterWriting(t, proxy, func() {
		<-reached
		srv.Do("FLUSHALL")
	})
	_, _, err := writer.AppendAtomic(ctx, evtlog.Precondition{}, event)
	uncertain, ok := errors.AsType[*evtlog.UncertainError](err)
	if !ok {
		t.Fatalf("got %v, want an uncertain outcome", err)
	}
	later := add(t, writer, 1)[0]
	for _, s := range []*runtime.Stream{s, writer} {
		brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		if err := s.Resolve(brief, uncertain.ID); !errors.As(err, new(*evtlog.UncertainError)) {
			t.Errorf("Resolve returns %v while the record is being archived", err)
		}
		cancel()
	}
	release()
	wait.For(t, "the late write", func() bool { return store.hasReached(t, uncertain.ID) })
	archiveAll(t, s)
	check(t, s.Resolve(ctx, uncertain.ID))
	wantRecords(t, s, older, uncertain.ID, later)
}

// taggedRecord returns the record that sendWithoutIfLast would have stored at the given time.
func taggedRecord(t *testing.T, request string, at time.Time) evtlog.Record {
	t.Helper()
	id, err := evtid.Make(at.UnixMilli(), 0, 0)
	check(t, err)
	once := wire.NewIdempotencyTag("", request, []evtlog.Record{{Fields: event}})
	return evtlog.Record{ID: id, Fields: append(slices.Clone(event), once.Field())}
}

// Recovery allows a tenth of the window for the time that archiving took.
func TestRestoredKeyLastsForTheRestOfItsWindow(t *testing.T) {
	t.Parallel()
	ctx, srv, store, now := wait.Context(t), redistest.Start(t), archivetest.NewMemory(), time.Now()
	records := []evtlog.Record{
		taggedRecord(t, "expired", now.Add(-67*time.Minute)),
		taggedRecord(t, "old", now.Add(-20*time.Minute)),
		taggedRecord(t, "before the clock was set back", now.Add(24*time.Hour)),
	}
	_, err := store.Append(ctx, name, none, records)
	check(t, err)
	s := open(t, srv.URL(), archivedIn(store))
	plain.wantDuplicate(t, s, "old", records[1].ID)
	plain.wantDuplicate(t, s, "before the clock was set back", records[2].ID)
	plain.first(t, s, "expired")
	for i, most := range map[int]time.Duration{1: 46 * time.Minute, 2: time.Hour} {
		once, _ := wire.ParseIdempotencyTag(records[i])
		ms, err := strconv.Atoi(strings.TrimPrefix(srv.Do("PTTL", redislog.IdempotencyKey(name, once.Hash)), ":"))
		if left := time.Duration(ms) * time.Millisecond; err != nil || left > most || left < most/2 {
			t.Errorf("the key of record %d lasts for %s, want %s; %v", i, left, most, err)
		}
	}
}

func TestConcurrentRetriesWaitForAllKeysToBeRestored(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
	var records []evtlog.Record
	for i, began := 0, time.Now().Add(-time.Minute); i < 1200; i++ { // several calls of the script
		records = append(records, taggedRecord(t, strconv.Itoa(i), began.Add(time.Duration(i)*time.Millisecond)))
	}
	_, err := store.Append(ctx, name, none, records)
	check(t, err)
	store.SetHook(failAsUnavailable)
	s := open(t, srv.URL(), archivedIn(store))
	store.SetHook(nil)
	var callers sync.WaitGroup
	for i := 0; i < len(records); i += 25 {
		callers.Go(func() { plain.wantDuplicate(t, s, strconv.Itoa(i), records[i].ID) })
	}
	callers.Wait()
	plain.first(t, s, "another")
}

func TestWipeDuringARestoreIsNoticed(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
	var records []evtlog.Record
	for i, began := 0, time.Now().Add(-time.Minute); i < 600; i++ {
		records = append(records, taggedRecord(t, strconv.Itoa(i), began.Add(time.Duration(i)*time.Millisecond)))
	}
	_, err := store.Append(ctx, name, none, records)
	check(t, err)
	once, _ := wire.ParseIdempotencyTag(records[0])
	var wiped atomic.Bool
	store.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.BeforeRecord && !wiped.Load() && srv.Do("EXISTS", redislog.IdempotencyKey(name, once.Hash)) == ":1" {
			srv.Do("FLUSHALL")
			wiped.Store(true)
		}
		return nil
	})
	s := open(t, srv.URL(), archivedIn(store))
	wait.For(t, "the wipe", wiped.Load)
	plain.wantDuplicate(t, s, "599", records[599].ID)
	plain.wantDuplicate(t, s, "0", records[0].ID)
}

func TestNoWayOfReadingShowsAReservedField(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), withBucket(t)
	p := serve(t, srv.URL(), archivedIn(store))
	reached, after := p.buffer(srv, p.Stream)
	id, _, err := p.Key("ada").AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: "request"}, event)
	check(t, err)
	reached(id)
	want := []evtlog.Field{evtlog.F("key", "ada"), event[0]}
	fail := func(group string) {
		consumer, err := p.Group(group).Consume(ctx, func(_ context.Context, d evtlog.Delivery) error {
			if d.ID == id && !slices.Equal(d.Fields, want) {
				t.Errorf("the group %s gets %v", group, d.Fields)
			}
			return errors.New("no")
		}, runtime.ConsumerConfig{MaxDeliveries: 1})
		check(t, err)
		check(t, consumer.Drain(ctx))
		check(t, consumer.Stop(ctx))
	}
	fail("failing")
	for letter, err := range p.Group("failing").DeadLetters(ctx) {
		check(t, err)
		check(t, p.Group("failing").Retry(ctx, letter))
	}
	fail("failing")
	hidden := func(where string) {
		for way, read := range p.readMethods(after, id, id) {
			if text := read(); strings.Contains(text, evtlog.ReservedPrefix) {
				t.Errorf("%s, %s shows %s", where, way, text)
			}
		}
	}
	hidden("in Redis")
	check(t, p.Close(ctx))
	srv.Do("FLUSHALL")
	p = serve(t, srv.URL(), archivedIn(store))
	archiveAll(t, p.Stream)
	fail("late")
	hidden("in the archive")
}

func TestAppendWithAReservedFieldIsRejected(t *testing.T) {
	t.Parallel()
	ctx, p := wait.Context(t), serve(t, redistest.Start(t).URL(), runtime.StreamConfig{})
	fields := []evtlog.Field{evtlog.F(evtlog.ReservedPrefix+"once", "x")}
	_, err := p.Append(ctx, fields...)
	wantError(t, err, evtlog.ErrBadField)
	_, _, err = p.AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: "request"}, fields)
	wantError(t, err, evtlog.ErrBadField)
	p.url += "?records"
	if got := p.post("request", `{"fields":{"evtlog_once":"x"}}`); got != "400" {
		t.Errorf("over HTTP: %s", got)
	}
	wantRecords(t, p.Stream)
}
