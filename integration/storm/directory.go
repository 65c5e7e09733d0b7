package main

// In the directory plans, one worker calls embedded.Start and runs every role, as a user's program does.
// The in-process Redis freezes and exits with that worker, so the only faults are those of the process, its
// disk and the bucket. The worker is built with the edits in directoryEdits, which let the checker read
// that Redis and the archive, and make snapshots and eviction happen within a short run.

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/evtlog/evtlog/internal/devredis"
	"github.com/evtlog/evtlog/internal/testing/freeport"
)

const (
	// inProcess is the persistence of the directory plans.
	inProcess = "in-process Redis"
	// inProcessKeep is the largest number of a stream's archived records that the in-process Redis keeps.
	inProcessKeep = 1000
	// inspectEnv holds the address at which the checker reads the worker's in-process Redis.
	inspectEnv = "EVTLOG_STORM_INSPECT"
)

// directoryPlans take turns, seed by seed.
var directoryPlans = []plan{
	{persistence: inProcess, commit: true},
	{persistence: inProcess},
}

// directoryEdits are applied to the worker of the directory plans.
var directoryEdits = []sourceEdit{
	// Only the checker uses the listener, and only to read. The runtime keeps its in-memory connections.
	{"internal/datadir/directory.go", "standin.New(d.opts.Logger)", fmt.Sprintf(`func() *standin.Server {
		server, err := standin.Listen(os.Getenv(%q), d.opts.Logger)
		if err != nil {
			panic(err)
		}
		return server
	}()`, inspectEnv)},
	// The worker receives the archive file, to inspect it and to attach a bucket with short upload intervals.
	{"internal/datadir/directory.go", "cfg.Host = d", "cfg.Host = d; ctx.Value((*volume.Volume)(nil)).(func(*volume.Volume))(d.file)"},
	// Most accounts receive only a few dozen events, including all accounts that are erased.
	{"runtime/entity/snapshot.go", "= 1000 // events", "= 10"},
}

// standInIsChosen reports whether EVTLOG_REDIS_SERVER selects the in-process Redis.
func standInIsChosen() bool { return devredis.Binary() == "stand-in" }

// hasServer reports whether Redis is a separate process.
func hasServer(s setup) bool { return s.persistence != inProcess }

// prepareDirectory chooses the address of the in-process Redis, and puts the data directory on the small disk.
func (s *storm) prepareDirectory() error {
	address, err := freeport.Address()
	if err != nil {
		return err
	}
	s.redis = &redisServer{addr: address}
	s.data = filepath.Join(s.dir, "archive", "data")
	return nil
}

// cause causes a fault. In a directory plan, it also records the effect on the in-process Redis.
func (s *storm) cause(ctx context.Context, f fault, e *entry) error {
	if hasServer(s.setup) {
		return f.do(ctx, s, e)
	}
	host := s.workers[0]
	before := host.incarnation()
	previousExit := s.history.last(host.name, exited, "").Ended
	err := f.do(ctx, s, e)
	if e.Hits == host.name {
		e.Hits = ""
	}
	if host.incarnation() == before {
		return err
	}
	e.Since = everything
	e.SafeUntil = previousExit
	if f.name == stopping {
		e.SafeUntil = s.history.last(host.name, exited, "").Ended
	}
	return err
}
