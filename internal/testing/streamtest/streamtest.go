// Package streamtest connects the tiers of a stream, for tests that run without package runtime. It starts
// no actors, so the stream changes only when the test changes it.
package streamtest

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// Name is the name of every test stream.
const Name evtlog.StreamName = "q/s"

// Stream contains the parts of a stream. Its methods fail the test on any error.
type Stream struct {
	Client   *redislog.Client
	Redis    *redislog.Log
	Archive  archive.Archive // nil for [RedisOnly]
	Recovery *recovery.Recoverer
	Reader   *logreader.Reader

	t       testing.TB
	server  *redistest.Server
	written int
}

// RedisOnly returns a stream without an archive.
func RedisOnly(t testing.TB, server *redistest.Server) *Stream {
	t.Helper()
	s := &Stream{t: t, server: server}
	client, err := redislog.Open(t.Context(), redislog.Config{URL: server.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour})
	s.must(err)
	t.Cleanup(func() { _ = client.Close() })
	s.Client, s.Redis = client, client.Log(Name)
	s.Recovery = recovery.New(recovery.Config{Log: s.Redis})
	s.Reader = logreader.New(Name, s.Redis, s.Recovery, nil)
	return s
}

// Committed returns a stream with an in-memory archive and Commit durability.
func Committed(t testing.TB, server *redistest.Server) *Stream {
	t.Helper()
	s := RedisOnly(t, server)
	s.Redis, s.Archive = s.Client.ArchivedLog(Name), archivetest.NewMemory()
	s.Recovery = recovery.New(recoverytest.CommitConfig(s.Redis, s.Archive))
	s.Reader = logreader.New(Name, s.Redis, s.Recovery, s.Archive)
	_, err := s.Recovery.Await(t.Context())
	s.must(err)
	return s
}

// Write adds a record to Redis only.
func (s *Stream) Write() evtlog.Record {
	s.written++
	id := archivetest.ID(s.written)
	s.server.Do("XADD", Name.Key(), id.Entry(), "id", id.String(), "n", "1")
	return evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("n", "1")}}
}

// Append adds a record to Redis and the archive, and publishes the watermark.
func (s *Stream) Append() evtlog.ID {
	s.t.Helper()
	record := s.Write()
	_, err := s.Archive.Append(s.t.Context(), Name, s.State().Published, []evtlog.Record{record})
	s.must(err)
	_, err = s.Recovery.Sync(s.t.Context())
	s.must(err)
	return record.ID
}

// State returns the stream's state in Redis.
func (s *Stream) State() redislog.State {
	s.t.Helper()
	state, err := s.Redis.Epoch().State(s.t.Context())
	s.must(err)
	return state
}

func (s *Stream) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}
