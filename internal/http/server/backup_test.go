package server

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

const operator = "0123456789abcdef-operator"

func withOperator(t *testing.T) HTTP { return HTTP{Tokens: writeTempFile(t, operator+" admin")} }

// request returns the response to a GET once its head has arrived.
func request(t *testing.T, url, token string) *http.Response {
	t.Helper()
	req, err := http.NewRequestWithContext(wait.Context(t), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+token)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = res.Body.Close() })
	return res
}

func TestABackupAfterAnErasureHasNeitherTheRecordNorItsDeadLetter(t *testing.T) {
	t.Parallel()
	ctx, s := wait.Context(t), start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}}})
	stream := s.rt.Stream("a/b")
	fields := archivetest.Noise("ada@example.com", 1, 100).Fields // too small for the archive to compress
	copies := func() int { return strings.Count(get(t, s.URL()+backupPath), fields[1].Value) }
	_, appendErr := stream.Key(fields[0].Value).Append(ctx, fields[1])
	_, err := stream.Group("g").Consume(ctx, func(context.Context, evtlog.Delivery) error { return io.EOF }, runtime.ConsumerConfig{MaxDeliveries: 1})
	if err := errors.Join(appendErr, err); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "a backup with the record and its dead letter", func() bool { return copies() >= 2 })

	if n, err := stream.Erase(ctx, fields[0].Value); n != 2 || err != nil {
		t.Fatalf("%d erased: %v", n, err)
	}
	if n := copies(); n > 0 {
		t.Errorf("the backup has %d copies of the erased record", n)
	}
}

func TestABackupWaitsForAStreamAlthoughAnotherOneFails(t *testing.T) {
	t.Parallel()
	ctx, s := wait.Context(t), start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/failing"}, {Name: "a/b"}}})
	failing := s.rt.Stream("a/failing")
	id, err := failing.Append(ctx, evtlog.F("n", "1"))
	if err != nil {
		t.Fatal(err)
	}
	if err := failing.WaitArchived(ctx, id); err != nil {
		t.Fatal(err)
	}
	if err := failing.Admin().Archive().Drop(ctx, "a/failing", archive.Floor{Deleted: id}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.rt.Stream("a/b").Append(ctx, evtlog.F("n", "acknowledged")); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(get(t, s.URL()+backupPath), "acknowledged") {
		t.Error("the backup lacks an acknowledged record")
	}
}

func TestEarlyBackupFailurePointsToServerLog(t *testing.T) {
	t.Parallel()
	dir := datadir.Dir(t.TempDir())
	s := start(t, Config{Data: dir, Streams: []Stream{{Name: "a/b"}}})
	if err := os.Rename(dir.History(), dir.History()+".away"); err != nil {
		t.Fatal(err)
	}
	_, err := backup.Unpack(t.Context(), request(t, s.URL()+backupPath, "").Body, filepath.Join(t.TempDir(), "copy"))
	if err == nil || !strings.Contains(err.Error(), "check the server's log") {
		t.Errorf("the backup ends with %v", err)
	}
}

func TestABackupNeedsAnAdminTokenForAllStreams(t *testing.T) {
	t.Parallel()
	const limited = operator + "-of-one"
	tokens := writeTempFile(t, reader+" read\n"+writer+" append\n"+operator+" admin\n"+limited+" append a/b")
	s := start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}}, HTTP: HTTP{Tokens: tokens}})
	for token, want := range map[string]int{"unknown": 401, limited: 401, reader: 403, writer: 403, operator: 200} {
		if got := request(t, s.URL()+backupPath, token).StatusCode; got != want {
			t.Errorf("%s gets %d, want %d", token, got, want)
		}
	}
}

func TestRevokingTokenAbortsOpenResponses(t *testing.T) {
	t.Parallel()
	const size = 128 << 20 // more than the buffers of a connection hold
	dir, tokens := datadir.Dir(t.TempDir()), writeTempFile(t, reader+" read\n"+writer+" append\n"+operator+" admin")
	s := start(t, Config{Data: dir, Streams: []Stream{{Name: "a/b"}}, HTTP: HTTP{Tokens: tokens}})
	large := filepath.Join(dir.History(), segment.Name("other/stream", evtlog.ID{}))
	if err := errors.Join(os.MkdirAll(filepath.Dir(large), 0o700), os.WriteFile(large, nil, 0o600), os.Truncate(large, size)); err != nil {
		t.Fatal(err)
	}
	download := request(t, s.URL()+backupPath, operator)
	removed := request(t, s.URL()+"/a/b?offset=-1&live=sse", reader)
	kept := request(t, s.URL()+"/a/b?offset=-1&live=sse", writer)

	if err := errors.Join(os.WriteFile(tokens, []byte(writer+" append\n"+operator+" read"), 0o600), s.Reload()); err != nil {
		t.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, download.Body); err == nil || n >= size {
		t.Errorf("the backup ends after %d bytes with %v", n, err)
	}
	if _, err := s.rt.Stream("a/b").Append(t.Context(), evtlog.F("n", "secret")); err != nil {
		t.Fatal(err)
	}
	if receives(removed.Body, "secret") {
		t.Error("a removed token has received a new record")
	}
	if !receives(kept.Body, "secret") {
		t.Error("an unchanged token has lost its response")
	}
}

// receives reads until it has found a text, or the body ends.
func receives(body io.Reader, text string) bool {
	var got bytes.Buffer
	for !bytes.Contains(got.Bytes(), []byte(text)) {
		if _, err := io.CopyN(&got, body, 1); err != nil {
			return false
		}
	}
	return true
}

// withHistory returns an archive file that has moved the ten records of a/b to a bucket.
func withHistory(t *testing.T, bucket string) (path string) {
	t.Helper()
	ctx, path := t.Context(), filepath.Join(t.TempDir(), "archive.db")
	file, err := archivefile.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	store, err := history.New(file, history.Config{Bucket: bucket, S3: s3.Open, Local: 1})
	if err != nil {
		t.Fatal(err)
	}
	_, err = file.Append(ctx, "a/b", evtlog.ID{}, archivetest.Records(1, 10))
	if err := errors.Join(err, store.Upload(ctx, "a/b"), file.Close()); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestAServerDoesNotStartWithoutTheBucketOfItsOlderRecords(t *testing.T) {
	t.Parallel()
	redis, remote, foreign := Redis{URL: redistest.Start(t).URL()}, s3test.Start(), t.TempDir()
	t.Cleanup(remote.Close)
	file := withHistory(t, remote.URL)
	withHistory(t, foreign)
	for name, bucket := range map[string]string{"no": "", "an empty": t.TempDir(), "another archive's": foreign} {
		for _, readOnly := range []bool{false, true} {
			cfg := Config{Redis: redis, Archive: Archive{File: file, Bucket: bucket}, Streams: []Stream{{Name: "a/b", ReadOnly: readOnly}}}
			cfg.HTTP.Listen, cfg.Health.Listen = "127.0.0.1:0", "off"
			_, err := Start(wait.Context(t), cfg.withDefaults(), slog.New(slog.DiscardHandler))
			if !errors.Is(err, evtlog.ErrUnreachable) {
				t.Fatalf("with %s bucket, read-only %t: %v", name, readOnly, err)
			}
		}
	}
	remote.Fail(s3test.Unavailable)
	start(t, Config{Redis: redis, Archive: Archive{File: file, Bucket: remote.URL}, Streams: []Stream{{Name: "a/b"}}})
}

func TestBackupIncludesS3Objects(t *testing.T) {
	t.Parallel()
	remote := s3test.Start()
	t.Cleanup(remote.Close)
	s := start(t, Config{Redis: Redis{URL: redistest.Start(t).URL()}, Archive: Archive{File: withHistory(t, remote.URL), Bucket: remote.URL}, Streams: []Stream{{Name: "a/b"}}})
	streams, err := backup.Unpack(t.Context(), request(t, s.URL()+backupPath, "").Body, filepath.Join(t.TempDir(), "copy"))
	if err != nil || len(streams) != 1 || streams[0].Records != 10 {
		t.Errorf("%+v, %v", streams, err)
	}
}

func TestABackupNeedsTheBucketOfAStreamThatIsNotServed(t *testing.T) {
	t.Parallel()
	s := start(t, Config{Redis: Redis{URL: redistest.Start(t).URL()}, Archive: Archive{File: withHistory(t, t.TempDir())}, Streams: []Stream{{Name: "a/other"}}, HTTP: withOperator(t)})
	if got := request(t, s.URL()+backupPath, operator).StatusCode; got != http.StatusConflict {
		t.Errorf("the status is %d", got)
	}
}

// appendAsWorker appends a record to each stream in a runtime of its own, which has no archive.
func appendAsWorker(t *testing.T, s *Server, names ...evtlog.StreamName) {
	t.Helper()
	ctx := wait.Context(t)
	worker, err := runtime.Start(ctx, runtime.Config{Redis: s.redis()})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		stream, err := worker.Open(ctx, runtime.StreamConfig{Name: name})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := stream.Append(ctx, evtlog.F("n", "1")); err != nil {
			t.Fatal(err)
		}
	}
	if err := worker.Stop(ctx); err != nil {
		t.Fatal(err)
	}
}

func TestABackupArchivesAStreamWhileAnotherOneIsStuck(t *testing.T) {
	t.Parallel()
	ctx, s := wait.Context(t), start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "shop/*"}}})
	redis, err := redislog.Open(ctx, redislog.Config(s.redis()))
	if err != nil {
		t.Fatal(err)
	}
	defer redis.Close()
	stuck := redis.Log("shop/a")
	if held, err := stuck.Lease("archive").Acquire(ctx, "another process", time.Hour); !held {
		t.Fatal(err)
	}
	defer stuck.Lease("archive").Release(ctx, "another process")
	appendAsWorker(t, s, "shop/a", "shop/b")

	flushing, cancel := context.WithCancel(ctx)
	var flush sync.WaitGroup
	defer flush.Wait()
	defer cancel()
	req, err := http.NewRequestWithContext(flushing, http.MethodGet, s.URL()+backupPath, nil)
	if err != nil {
		t.Fatal(err)
	}
	flush.Go(func() { http.DefaultClient.Do(req) })
	wait.For(t, "the second stream in the archive", func() bool {
		w, err := s.store.Watermark(ctx, "shop/b")
		return err == nil && !w.IsZero()
	})
}

func TestABackupNamesAStreamThatCannotBeArchived(t *testing.T) {
	t.Parallel()
	cfg := Config{Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "shop/*"}}}
	cfg.Archive.File = newArchiveFile(t)
	s := start(t, cfg)
	wantStatus(t, s, "POST", "/shop/stuck", 204)
	stop(t, s)
	cfg.Archive.File = newArchiveFile(t)
	s = start(t, cfg)
	wantStatus(t, s, "POST", "/shop/healthy", 204)

	streams, err := backup.Unpack(wait.Context(t), request(t, s.URL()+backupPath, "").Body, filepath.Join(t.TempDir(), "copy"))
	if err == nil || !strings.Contains(err.Error(), "shop/stuck") || strings.Contains(err.Error(), "shop/healthy") || len(streams) != 1 {
		t.Errorf("%+v, %v", streams, err)
	}
}
