package main

// In the directory plans, one worker calls embedded.Start and runs every role, as a user's program does.
// The in-process Redis freezes and exits with that worker, so the only faults are those of the process, its
// disk and the bucket. The worker is built with the edits in directoryEdits, which let the checker read
// that Redis and the archive, and make snapshots and eviction happen within a short run.

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/testing/freeport"
)

const (
	// inProcess is the persistence of the directory plans.
	inProcess = "in-process Redis"
	// inProcessKeep is the largest number of a stream's archived records that the in-process Redis keeps.
	inProcessKeep = 1000
	// lowMemoryBytes is the limit of the in-process Redis in a plan with lowMemory. Idempotency keys cannot be
	// evicted, and fill their share of this limit if a seed runs for much more than three minutes.
	lowMemoryBytes = 4 << 20
	// largeSuffix ends the body of a record with a large field. Such records cause eviction within a second or two.
	largeSuffix = "/large"
	// lowMemoryEnv is "true" for the worker of such a plan.
	lowMemoryEnv = "EVTLOG_CHAOS_LOW_MEMORY"
	// inspectEnv holds the address at which the checker reads the worker's in-process Redis.
	inspectEnv = "EVTLOG_CHAOS_INSPECT"
)

// directoryPlans take turns, seed by seed.
var directoryPlans = []plan{
	{persistence: inProcess, commit: true, lowMemory: true},
	{persistence: inProcess},
	{persistence: inProcess, commit: true},
	{persistence: inProcess, lowMemory: true},
}

// directoryEdits are applied to the worker of the directory plans.
var directoryEdits = []sourceEdit{
	// Only the checker uses the listener, and only to read. The runtime keeps its in-memory connections.
	{"internal/admin/datadir/directory.go", "memredis.New(d.opts.Logger)", fmt.Sprintf(`func() *memredis.Server {
		server, err := memredis.Listen(os.Getenv(%q), d.opts.Logger)
		if err != nil {
			panic(err)
		}
		return server
	}()`, inspectEnv)},
	{"internal/admin/datadir/directory.go", "SetMaxMemory(redisMemoryLimit())", fmt.Sprintf(`SetMaxMemory(func() int64 {
		if os.Getenv(%q) == "true" {
			return %d
		}
		return redisMemoryLimit()
	}())`, lowMemoryEnv, lowMemoryBytes)},
	// The worker receives the archive file, to inspect it and to attach a bucket with short upload intervals.
	{"internal/admin/datadir/directory.go", "cfg.Archive = d.store", "cfg.Archive = d.store; ctx.Value((*archivefile.File)(nil)).(func(*archivefile.File))(d.file)"},
	// The worker wraps that file, and its appends must still go to the archive first.
	{"runtime/archiving.go", "s.archive == s.rt.cfg.Archive", "true"},
	frequentSnapshots,
}

// frequentSnapshots is needed because most accounts receive only a few dozen events, including all accounts that are erased.
var frequentSnapshots = sourceEdit{"runtime/entity/snapshot.go", "= 1000 // events", "= 10"}

// inProcessIsChosen reports whether EVTLOG_REDIS_SERVER selects the in-process Redis.
func inProcessIsChosen() bool { return devredis.Binary() == "in-process" }

// hasServer reports whether Redis is a separate process.
func hasServer(s setup) bool { return s.persistence != inProcess }

// hasDirectory reports whether the plan is a directory plan.
func hasDirectory(s setup) bool { return !hasServer(s) }

// prepareDirectory chooses the address of the in-process Redis, and puts the data directory on the small disk.
func (s *runner) prepareDirectory() error {
	address, err := freeport.Address()
	if err != nil {
		return err
	}
	s.redis = &redisServer{addr: address}
	s.data = filepath.Join(s.dir, "archive", "data")
	return nil
}

// inject causes a fault. In a directory plan, it also records the effect on the in-process Redis.
func (s *runner) inject(ctx context.Context, f fault, e *entry) error {
	if hasServer(s.setup) {
		return f.do(ctx, s, e)
	}
	host := s.workers[0]
	before := host.incarnation()
	previousExit := s.history.last(host.name, exited, "").Ended
	err := f.do(ctx, s, e)
	if e.Target == host.name {
		e.Target = ""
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

// damageSnapshots kills the worker, and damages its entity snapshots as a power failure could.
func damageSnapshots(_ context.Context, s *runner, e *entry) error {
	host := s.anyWorker(e)
	host.kill()
	files, err := filepath.Glob(filepath.Join(s.data, "snapshots", "*", "*"))
	if err != nil {
		return err
	}
	e.Count = len(files)
	for _, file := range files {
		if err := s.damageFile(file); err != nil {
			return err
		}
	}
	return host.start()
}

// damageFile removes a file, truncates it, or changes one of its bytes.
func (s *runner) damageFile(path string) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	switch kind := s.random.IntN(4); {
	case kind == 0 || len(data) == 0:
		return os.Remove(path)
	case kind == 1:
		data = data[:s.random.IntN(len(data))]
	default:
		data[s.random.IntN(len(data))]++
	}
	return os.WriteFile(path, data, 0o600)
}
