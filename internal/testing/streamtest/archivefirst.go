package streamtest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/archivefirst"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
)

// ArchiveFirst returns a ready stream on an in-process Redis, and the configuration of a writer that appends to arch
// first. Append through such a writer, because the stream's Write and Append need a separate server.
func ArchiveFirst(t testing.TB, arch archive.Archive, probe func(context.Context) error) (*Stream, archivefirst.Config) {
	t.Helper()
	server := memredis.New(slog.Default())
	t.Cleanup(server.Close)
	s := &Stream{t: t, Archive: arch}
	client, err := redislog.Open(t.Context(), redislog.Config{URL: redislog.InProcessURL, Dialer: server.Dial, DialTimeout: time.Hour, CommandTimeout: time.Hour})
	s.must(err)
	t.Cleanup(func() { _ = client.Close() })
	s.Client, s.Redis = client, client.ArchivedLog(Name)

	directory := archivefirst.NewDirectory(server, probe, 1<<20)
	cfg := recoverytest.CommitConfig(s.Redis, arch)
	cfg.ExcludeWriter = directory.Lock
	s.Recovery = recovery.New(cfg)
	s.Reader = logreader.New(Name, s.Redis, s.Recovery, arch)
	horizon := &archivefirst.Horizon{Open: t.Context()}
	s.Reader.ArchiveFirst = horizon
	_, err = s.Recovery.Await(t.Context())
	s.must(err)
	return s, archivefirst.Config{
		Directory: directory, Horizon: horizon, Log: s.Redis, Archive: arch, NoteArchiving: s.Recovery.NoteArchiving,
		Sync: func(ctx context.Context) error {
			_, err := s.Recovery.Sync(ctx)
			return err
		},
		OnStored: func(evtid.ID, []evtlog.Record, time.Duration) {},
	}
}
