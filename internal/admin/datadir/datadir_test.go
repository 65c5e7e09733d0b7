package datadir

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/runtime"
)

func TestChooseRedis(t *testing.T) {
	t.Parallel()
	dir := Dir(t.TempDir())
	const mine, url, elsewhere = "redis://db:6379/2", "rediss://ada:secret@db/2", "redis://other:6379/0"
	for _, c := range []struct {
		saved string
		opts  Options
		// want is the setting, or a part of the error.
		want string
	}{
		{inProcessRedis, Options{}, inProcessRedis},
		{inProcessRedis, Options{Redis: url}, mine},
		{inProcessRedis, Options{Redis: "redis+sentinel://:secret@b,a/main?sentinel_password=secret"}, "redis+sentinel://a:26379,b:26379/main/0"},
		{inProcessRedis, Options{Redis: "unix://:secret@/run/redis/redis.sock?db=1"}, "unix:///run/redis/redis.sock?db=1"},
		{inProcessRedis, Options{Redis: url, Purpose: Command}, "uses the in-process Redis"},
		{inProcessRedis, Options{DefaultRedis: url, Purpose: Command}, inProcessRedis},
		{inProcessRedis, Options{DefaultRedis: url, Purpose: Restore}, inProcessRedis},
		{mine, Options{Redis: url}, mine},
		{mine, Options{Redis: elsewhere}, elsewhere},
		{mine, Options{}, "uses " + mine},
		{mine, Options{Purpose: Command}, "uses " + mine},
		{mine, Options{DefaultRedis: url, Purpose: Command}, mine},
		{mine, Options{Redis: "redis://db/3", Purpose: Command}, ", not redis://"},
		{mine, Options{DefaultRedis: elsewhere, Purpose: Restore}, ", not redis://"},
		{mine, Options{Redis: elsewhere, Purpose: Restore}, elsewhere},
	} {
		got, _, err := dir.chooseRedis(settings{Redis: c.saved}, c.opts)
		if err != nil {
			got = err.Error()
		}
		wantsError := strings.Contains(c.want, " ")
		if wantsError && !strings.Contains(got, c.want) || !wantsError && got != c.want || strings.Contains(got, "secret") {
			t.Errorf("served with %s, %+v: %q, want %q", c.saved, c.opts, got, c.want)
		}
	}
}

func TestChooseBucket(t *testing.T) {
	t.Parallel()
	dir := Dir(t.TempDir())
	own := settings{Bucket: ownBucket}
	remote := settings{Bucket: "s3://events/prod", Path: realPath(string(dir))}
	copied := settings{Bucket: remote.Bucket, Path: "/srv/original"}
	for _, c := range []struct {
		saved   settings
		purpose Purpose
		asked   string
		// want is the setting, or a part of the error.
		want string
	}{
		{own, Command, "", ownBucket},
		{own, Command, dir.History() + "/", ownBucket},
		{own, Command, remote.Bucket, "uses bucket"},
		{own, Serve, remote.Bucket, remote.Bucket},
		{remote, Serve, "", remote.Bucket},
		{remote, Serve, dir.History(), ownBucket},
		{remote, Command, "", remote.Bucket},
		{remote, Read, dir.History(), "uses bucket"},
		{copied, Serve, "", "moved or copied"},
		{copied, Command, "", "moved or copied"},
		{copied, Serve, remote.Bucket, remote.Bucket},
	} {
		got, err := dir.chooseBucket(c.saved, Options{Purpose: c.purpose, History: history.Config{Bucket: c.asked, S3: s3.Open}})
		if err != nil && strings.Contains(err.Error(), c.want) && strings.Contains(c.want, " ") {
			continue
		}
		if got != c.want {
			t.Errorf("%+v: %q, %v", c, got, err)
		}
	}
}

func TestUnreadableSettingsAreRejected(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		``:                           "is damaged",
		`{"format":1,"archive":"A"}`: "are required",
		`{"format":2,"redis":{}}`:    "uses format 2",
	} {
		dir := Dir(t.TempDir())
		check(t, os.WriteFile(dir.Settings(), []byte(text), 0o600))
		_, err := Check(dir, Options{})
		wantError(t, err, want)
	}
}

func TestInProcessDefaults(t *testing.T) {
	t.Parallel()
	type stream = runtime.StreamConfig
	defaults := stream{Retention: evtlog.KeepLast(1000)}
	for _, c := range []struct{ given, want stream }{
		{stream{}, defaults},
		{stream{ReadOnly: true}, stream{ReadOnly: true}},
		{stream{Retention: evtlog.KeepFor(time.Hour)}, defaults},
		{stream{Retention: evtlog.KeepLast(1001)}, defaults},
		{stream{Retention: evtlog.KeepLast(5), Durability: 9}, stream{Retention: evtlog.KeepLast(5), Durability: 9}},
	} {
		if got := InProcessDefaults(c.given); got != c.want {
			t.Errorf("InProcessDefaults(%+v) = %+v, want %+v", c.given, got, c.want)
		}
	}
}
