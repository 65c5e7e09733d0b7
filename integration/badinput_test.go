package integration

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

// Each invalid input must return its typed error, with the offending value in the message.
func TestInvalidInputIsRejectedWithoutWriting(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ctx := testContext(t)
	day := time.Date(2026, 1, 2, 0, 0, 0, 0, time.UTC)
	read := func(w evtlog.Window) error {
		for _, err := range log.Read(ctx, w) {
			return err
		}
		return nil
	}
	window := func(from, to time.Time) error {
		_, err := evtlog.Between(from, to)
		return err
	}
	appendErr := func(fields ...evtlog.Field) error { _, err := log.Append(ctx, fields...); return err }
	announceErr := func(job string) error { _, err := log.Announce(ctx, "scored", evtlog.F("job", job)); return err }
	for _, c := range []struct {
		what, names string
		err         error
		is          error
	}{
		{"reserved name", `"id"`, appendErr(evtlog.F("a", "1"), evtlog.F("id", "x")), evtlog.ErrBadField},
		{"too large", "1048577", appendErr(evtlog.F("a", strings.Repeat("x", 1<<20))), evtlog.ErrTooLarge},
		{"malformed job", "nonsense", announceErr("nonsense"), evtid.ErrMalformed},
		{"job out of range", "JOBzzzzzzzzzzz", announceErr("JOBzzzzzzzzzzz"), evtid.ErrOverflow},
		{"negative limit", "-1", read(evtlog.Window{Limit: -1}), evtlog.ErrBadWindow},
		{"inverted window", "2026-01-01", window(day, day.Add(-time.Hour)), evtlog.ErrBadWindow},
		{"before 1970", "1969", window(time.Date(1969, 12, 31, 0, 0, 0, 0, time.UTC), day), evtid.ErrBeforeUnixEpoch},
	} {
		if !errors.Is(c.err, c.is) || !strings.Contains(c.err.Error(), c.names) {
			t.Errorf("%s: error %v; want %v, naming %s", c.what, c.err, c.is, c.names)
		}
	}
	if got := srv.Do("EXISTS", key); got != ":0" {
		t.Errorf("something was written: EXISTS replies %s", got)
	}
}

// Each error must name the field, server or stream that caused it, and must not reveal a password.
func TestStartErrorNamesItsCause(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	locked := redistest.Start(t, "--requirepass", "right")
	foreign := redistest.Start(t)
	foreign.Do("SET", keyspace.VersionKey, "echomq:9.9.9")
	wrongType := redistest.Start(t)
	wrongType.Do("SET", key, "a string")
	stream := func(queue, name string) []runtime.StreamConfig {
		return []runtime.StreamConfig{{Name: evtlog.StreamName(queue + "/" + name)}}
	}
	at := func(url string) runtime.Redis { return runtime.Redis{URL: url} }
	srv.Kill()

	for _, c := range []struct {
		what, names string
		cfg         fixture.Process
		is          error
	}{
		{"absent server", srv.Addr, fixture.Process{Redis: at(srv.URL()), Streams: stream(queue, name)}, evtlog.ErrUnavailable},
		{"no password", locked.Addr, fixture.Process{Redis: at(locked.URL()), Streams: stream(queue, name)}, evtlog.ErrDenied},
		{"wrong password", locked.Addr, fixture.Process{Redis: at("redis://:wrong@" + locked.Addr), Streams: stream(queue, name)}, evtlog.ErrDenied},
		{"foreign format", "echomq:9.9.9", fixture.Process{Redis: at(foreign.URL()), Streams: stream(queue, name)}, evtlog.ErrForeignFormat},
		{"key of another type", "q/s", fixture.Process{Redis: at(wrongType.URL()), Streams: stream(queue, name)}, evtlog.ErrWrongType},
		{"bad node", "1024", fixture.Process{Node: 1024}, nil},
	} {
		t.Run(c.what, func(t *testing.T) {
			rt, err := fixture.StartForTest(wait.Context(t), c.cfg)
			if err == nil {
				stop(t, rt)
				t.Fatal("it started")
			}
			if c.is != nil && !errors.Is(err, c.is) || !strings.Contains(err.Error(), c.names) {
				t.Errorf("error %v; want %v, naming %s", err, c.is, c.names)
			}
			var rejected *evtlog.ConfigError
			if c.is == nil && !errors.As(err, &rejected) {
				t.Errorf("error %v is not a *evtlog.ConfigError", err)
			}
			if strings.Contains(err.Error(), "wrong@") {
				t.Errorf("the password is in the error: %v", err)
			}
		})
	}
}
