package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// operator runs commands with the same connection flags.
type operator struct {
	t     *testing.T
	flags []string
}

// run checks that a command succeeds or fails, and prints a text. It returns the words of its output.
func (o operator) run(line string, ok bool, text string) []string {
	o.t.Helper()
	code, out, problems := cli(o.t, "", append(strings.Fields(line), o.flags...)...)
	if (code == exitOK) != ok || !strings.Contains(out+problems, text) {
		o.t.Fatalf("%s: exit %d, want %q in: %s%s", line, code, text, out, problems)
	}
	return strings.Fields(out)
}

func (o operator) records(want int) {
	o.t.Helper()
	if got := o.run("replay cm/feed -o id", true, ""); len(got) != want {
		o.t.Fatalf("%d records, want %d", len(got), want)
	}
}

func TestServeUploadsAndCommandsEraseRestoreAndDelete(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	redis, s3, file := redistest.Start(t, "--appendonly", "yes"), s3test.Start(), filepath.Join(t.TempDir(), "archive.db")
	defer s3.Close()
	o := operator{t, []string{"--redis", redis.URL(), "--archive", file, "--bucket", s3.URL}}
	for n := range 1200 { // more than the archiver waits for
		redis.Do("XADD", "emq:{cm}:stream:feed", "*", "key", fmt.Sprint("k", n%4))
	}
	emptyArchive(t, file)
	_, stop := serveFeed(t, redis.URL(), fmt.Sprintf("archive: {file: %q, bucket: %q, upload_every: 100ms, local: 1ms}", file, s3.URL))
	store, _ := history.New(nil, bucketConfig(s3.URL))
	wait.For(t, "the upload", func() bool { streams, _ := store.Streams(t.Context()); return len(streams) > 0 })
	stop()

	o.run("erase cm/feed k1", false, "--yes")
	o.run("erase cm/other k1 --yes", false, "not found")
	o.run("erase cm/feed k1 k1 --dry-run", true, "300 records")
	o.records(1200)
	o.run("erase cm/feed k1 --yes", true, "300 records")
	o.records(900)
	o.run("doctor", true, "in 1 object,")
	s3.Fail(s3test.Denied)
	o.run("doctor", false, "check the credentials")
	s3.Fail(nil)

	redis.Do("FLUSHALL")
	os.Remove(file)
	o.run("restore --dry-run", true, " 900 ")
	o.run("replay cm/feed", false, "no such file")
	o.run("restore --yes", true, "unknown (records after the last upload")
	o.run("stream delete cm/feed --dry-run", true, "would delete")
	if got := o.run("replay cm/feed -o id", false, "are missing"); len(got) != 900 {
		t.Fatalf("%d records before the gap, want 900", len(got))
	}
	o.run("stream delete cm/feed --yes", true, "deleted")
	o.records(0)
}

func TestNestedDeadLettersAreErasedAndRestored(t *testing.T) {
	t.Parallel()
	redis, dir := redistest.Start(t, "--appendonly", "yes"), t.TempDir()
	file, bucket, copied := filepath.Join(dir, "archive.db"), t.TempDir(), filepath.Join(dir, "backup")
	for _, stream := range []evtlog.StreamName{"cm/feed", "cm/feed.dead", "cm/feed.dead.dead"} {
		redis.Do("XADD", stream.Key(), "*", "key", "bob")
		redis.Do("XADD", stream.Key(), "*", "key", "ada")
	}
	emptyArchive(t, file)
	_, stop := serveFeed(t, redis.URL(), fmt.Sprintf("archive: {file: %q}", file))
	stop()
	o := operator{t, []string{"--redis", redis.URL(), "--archive", file, "--bucket", bucket}}
	o.run("erase cm/feed ada --dry-run", true, "3 records")
	o.run("erase cm/feed ada --yes", true, "3 records")
	o.run("backup --to "+copied, true, "")

	for _, command := range []string{"restore", "restore cm/feed"} {
		redis.Do("FLUSHALL")
		restored := operator{t, []string{"--redis", redis.URL(), "--archive", filepath.Join(t.TempDir(), "archive.db"), "--bucket", t.TempDir()}}
		restored.run(command+" --dry-run --from "+copied, true, "cm/feed.dead.dead")
		restored.run(command+" --yes --from "+copied, true, "cm/feed.dead.dead")
		if ids := restored.run("replay cm/feed.dead.dead -o id", true, ""); len(ids) != 1 {
			t.Errorf("%s: the restored dead letters are %q, want one", command, ids)
		}
	}
}

func TestRestoreDistrustsWatermarkOfNewArchive(t *testing.T) {
	t.Parallel()
	redis, file := redistest.Start(t, "--appendonly", "yes"), filepath.Join(t.TempDir(), "archive.db")
	o := operator{t, []string{"--redis", redis.URL(), "--archive", file, "--bucket", t.TempDir()}}
	beginAgain := func() {
		redis.Do("FLUSHALL")
		os.Remove(file)
		redis.Do("XADD", "emq:{cm}:stream:feed", "*", "key", "k")
		emptyArchive(t, file)
		_, stop := serveFeed(t, redis.URL(), fmt.Sprintf("archive: {file: %q}", file))
		stop()
	}
	beginAgain()
	o.run("erase cm/feed other --yes", true, "0 records") // it uploads
	beginAgain()
	o.run("restore --yes", true, "unknown (records after the last upload")
	o.records(2)
	operator{t, o.flags[:4]}.run("stream delete cm/feed --dry-run", true, "no --bucket")
}

func TestDoctorChecksTheStreamsThatOnlyTheArchiveHas(t *testing.T) {
	t.Parallel()
	redis, file := redistest.Start(t, "--appendonly", "yes"), filepath.Join(t.TempDir(), "archive.db")
	withBucket := func(bucket string) operator {
		return operator{t, []string{"--redis", redis.URL(), "--archive", file, "--bucket", bucket}}
	}
	right, wrong := withBucket(t.TempDir()), withBucket(t.TempDir())
	redis.Do("XADD", "emq:{cm}:stream:feed", "*", "key", "ada")
	emptyArchive(t, file)
	_, stop := serveFeed(t, redis.URL(), fmt.Sprintf("archive: {file: %q}", file))
	stop()
	right.run("erase cm/feed ada --yes", true, "1 record,") // it moves the stream to the bucket
	redis.Do("FLUSHALL")

	wrong.run("doctor", false, "specify the correct bucket")
	right.run("doctor", true, "in 1 object,")
	right.run("stream delete cm/feed --yes", true, "deleted")
	right.run("doctor", true, "no streams")
}

func TestRestoreOfABackupStoresItsGap(t *testing.T) {
	t.Parallel()
	redis, file, backup := redistest.Start(t, "--appendonly", "yes"), filepath.Join(t.TempDir(), "archive.db"), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--redis", redis.URL(), "--archive", file}}
	emptyArchive(t, file)
	var ids []string
	write := func(n int) {
		v, fileErr := archivefile.Open(file)
		rt, err := runtime.Start(t.Context(), runtime.Config{Redis: runtime.Redis{URL: redis.URL()}})
		if err := errors.Join(fileErr, err); err != nil {
			t.Fatal(err)
		}
		s, _ := rt.Open(t.Context(), runtime.StreamConfig{Name: "cm/feed", Archive: v, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(10)})
		for range n {
			id, _ := s.Append(t.Context(), evtlog.F("event", "hello"))
			ids = append(ids, id.String())
		}
		if err := errors.Join(s.ArchiveAndTrim(t.Context()), rt.Stop(context.Background()), v.Close()); err != nil {
			t.Fatal(err)
		}
	}
	write(20)
	o.run("backup --to "+backup, true, "20 records")
	write(30)
	os.Remove(file)

	var planned, done []restoredView
	decode(t, &planned, append([]string{"restore", "--from", backup, "--dry-run"}, o.flags...)...)
	decode(t, &done, append([]string{"restore", "--from", backup, "--yes"}, o.flags...)...)
	if !reflect.DeepEqual(planned, done) || done[0].Records != 30 {
		t.Fatalf("planned %+v, done %+v", planned, done)
	}
	o.run("restore --yes --from "+backup, true, "up to "+ids[39])
	o.run("restore --yes --from "+backup, true, " 30 ")
	write(30)
	older := o.run("replay cm/feed -o id", false, fmt.Sprintf("after %s up to %s are missing", ids[19], ids[39]))
	newer := o.run("replay cm/feed -o id --from "+ids[40], true, "")
	if !slices.Equal(older, ids[:20]) || !slices.Equal(newer, ids[40:]) {
		t.Fatalf("%d records before the gap, %d after it", len(older), len(newer))
	}
	o.run("doctor", true, "a restore or repair could not recover")
}

func TestDoctorChecksABucketWithoutAnArchive(t *testing.T) {
	t.Parallel()
	redis, s3 := redistest.Start(t, "--appendonly", "yes"), s3test.Start()
	defer s3.Close()
	redis.Do("XADD", "emq:{cm}:stream:feed", "*", "key", "k")
	o := operator{t, []string{"--redis", redis.URL(), "--bucket", s3.URL}}
	o.run("doctor", true, "supports conditional writes")
	o.run("replay cm/feed", false, "no effect")
	s3.Fail(s3test.Denied)
	o.run("doctor", false, "check the credentials")
}

func TestCommandsWithTheWrongBucket(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t, "--appendonly", "yes")
	with := func(flags ...string) operator { return operator{t, append(flags, "--redis", redis.URL())} }
	fill := func() (file, bucket string) {
		file, bucket = filepath.Join(t.TempDir(), "archive.db"), t.TempDir()
		redis.Do("FLUSHALL")
		redis.Do("XADD", "emq:{cm}:stream:feed", "*", "key", "ada")
		redis.Do("XADD", "emq:{cm}:stream:feed", "*", "key", "bob")
		v, err := archivefile.Create(file)
		if err := errors.Join(err, v.Close()); err != nil {
			t.Fatal(err)
		}
		with("--archive", file, "--bucket", bucket).run("erase cm/feed bob --yes", true, "1 record,") // it moves ada to the bucket
		return file, bucket
	}
	_, staging := fill()
	file, bucket := fill()
	with("--archive", file, "--bucket", bucket).records(1)
	for _, line := range []string{"replay cm/feed", "erase cm/feed ada --dry-run", "stream delete cm/feed --yes", "doctor"} {
		with("--archive", file, "--bucket", staging).run(line, false, "belongs to a different archive")
	}
	with("--archive", file).run("replay cm/feed", false, "moved to a bucket")
	with().run("replay cm/feed", false, "--archive")
	with().run("tail cm/feed --from 1h", false, "--archive")

	empty := with("--archive", file, "--bucket", t.TempDir())
	empty.run("replay cm/feed", false, "not in the bucket")
	empty.run("erase cm/feed ada --yes", false, "not in the bucket")
	empty.run("restore --yes", false, "name the streams")
	empty.run("restore cm/other --yes", false, "Check --from and --bucket")
	empty.run("restore cm/feed --yes", true, "up to")
	empty.run("replay cm/feed", false, "unavailable when the archive was restored")
}
