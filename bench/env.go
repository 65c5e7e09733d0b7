package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/runtime"
)

// env is the environment in which benchmarks run: a private redis-server and a temporary directory.
type env struct {
	options
	progress io.Writer
	dir      string
	port     string
	redis    *exec.Cmd
	// peers and evtlog build the respective binary on first use, and return its path.
	peers, evtlog func() (string, error)
	// nameCounter supplies the suffixes for uniqueName.
	nameCounter *atomic.Int64
	// profileCounter numbers the files of -cpuprofile.
	profileCounter *atomic.Int64
}

func newEnvWithoutRedis(o options, progress io.Writer, dir string) *env {
	return &env{options: o, progress: progress, dir: dir, nameCounter: new(atomic.Int64), profileCounter: new(atomic.Int64)}
}

func newEnv(ctx context.Context, o options, progress io.Writer) (*env, error) {
	for _, tool := range []string{devredis.Binary(), "redis-benchmark", "redis-cli"} {
		if _, err := exec.LookPath(tool); err != nil {
			return nil, fmt.Errorf("%s is not on PATH: install Debian's redis-server and redis-tools: %w", tool, err)
		}
	}
	dir, err := os.MkdirTemp("", "evtlog-bench-")
	if err != nil {
		return nil, err
	}
	e := newEnvWithoutRedis(o, progress, dir)
	e.peers = sync.OnceValues(func() (string, error) { return buildPeers(ctx, dir) })
	e.evtlog = sync.OnceValues(func() (string, error) { return buildEvtlog(ctx, dir) })
	if err := e.startRedis("--appendonly", "no"); err != nil {
		_ = os.RemoveAll(dir)
		return nil, err
	}
	return e, nil
}

// withSyncedRedis returns a copy of e with a separate directory and redis-server, which syncs its
// append-only file each second. The caller must close the copy.
func (e *env) withSyncedRedis() (*env, error) {
	dir, err := e.makeDir("redis")
	if err != nil {
		return nil, err
	}
	own := *e
	own.dir = dir
	return &own, own.startRedis("--appendonly", "yes", "--appendfsync", "everysec")
}

func (e *env) startRedis(persistence ...string) error {
	addr, err := freeport.Address()
	if err != nil {
		return err
	}
	_, e.port, err = net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	args := []string{"--port", e.port, "--bind", "127.0.0.1", "--save", "", "--dir", e.dir, "--maxclients", "40000"}
	e.redis = exec.Command(devredis.Binary(), append(args, persistence...)...)
	e.redis.SysProcAttr = devredis.DiesWithParent()
	if err := e.redis.Start(); err != nil {
		return err
	}
	for range 500 {
		if conn, err := net.Dial("tcp", addr); err == nil {
			return conn.Close()
		}
		time.Sleep(10 * time.Millisecond)
	}
	e.close()
	return fmt.Errorf("redis-server on port %s did not come up", e.port)
}

func (e *env) close() {
	_ = e.redis.Process.Kill()
	_ = e.redis.Wait()
	_ = os.RemoveAll(e.dir)
}

func (e *env) redisConfig() runtime.Redis {
	return runtime.Redis{URL: "redis://127.0.0.1:" + e.port + "/0", ClientName: "evtlog-bench"}
}

// redisCLI runs one command with redis-cli and returns its output.
func (e *env) redisCLI(ctx context.Context, words ...string) (string, error) {
	out, err := exec.CommandContext(ctx, "redis-cli", append([]string{"-p", e.port}, words...)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", words[0], err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// redisInfo returns a numeric field from the output of INFO.
func (e *env) redisInfo(ctx context.Context, name string) (float64, error) {
	text, err := e.redisCLI(ctx, "INFO")
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(valueAfter(text, name+":"), 64)
}

// resetRedis deletes all data in Redis and returns an unused stream name.
func (e *env) resetRedis(ctx context.Context) (string, error) {
	_, err := e.redisCLI(ctx, "FLUSHALL")
	return e.uniqueName("s"), err
}

// uniqueName returns prefix followed by a number that is unique within this run.
func (e *env) uniqueName(prefix string) string {
	return prefix + strconv.FormatInt(e.nameCounter.Add(1), 10)
}

// makeDir creates a uniquely named subdirectory of e.dir.
func (e *env) makeDir(prefix string) (string, error) {
	dir := e.path(e.uniqueName(prefix))
	return dir, os.Mkdir(dir, 0o700)
}

func (e *env) path(name string) string { return filepath.Join(e.dir, name) }

// scale returns records unchanged in a full run, and a sixteenth of it with -quick.
func (e *env) scale(records int) int {
	if !e.quick {
		return records
	}
	return max(1, records/16)
}

// pick returns quick if the -quick flag is set, and full otherwise.
func (e *env) pick(full, quick int) int {
	if e.quick {
		return quick
	}
	return full
}

const queue = "bench"

// batchRecords is the argument of runtime.Batch in the rows whose appends do not wait for the archive.
const batchRecords = 10_000

// streamOf returns the full name of a benchmark stream, and redisKey returns its key in Redis.
func streamOf(name string) evtlog.StreamName { return evtlog.StreamName(queue + "/" + name) }
func redisKey(name string) string            { return streamOf(name).Key() }

// smallRecord is the record that the append benchmarks write. With its ID, it occupies about 120
// bytes.
var smallRecord = []evtlog.Field{
	evtlog.F("event", "scored"),
	evtlog.F("game", "3f1d8c52-6b0e-4f6f-9c55-52a7a1c0a1de"),
	evtlog.F("payload", "0123456789012345678901234567890123456789"),
}

// xadd returns the command that appends smallRecord to a Redis key. Redis chooses the entry ID,
// because redis-benchmark cannot generate increasing IDs.
func xadd(key string) []string {
	words := []string{"XADD", key, "*", "id", "EVT0KHTOWnGLuC"}
	for _, f := range smallRecord {
		words = append(words, f.Name, f.Value)
	}
	return words
}

// fill empties Redis, appends n records to a new stream, and returns the stream's name. Both sides
// of a read benchmark use fill, so that they read the same data.
func (e *env) fill(ctx context.Context, n int) (string, error) {
	name, err := e.resetRedis(ctx)
	if err != nil {
		return "", err
	}
	return name, e.fillStream(ctx, name, n)
}

func (e *env) fillStream(ctx context.Context, name string, n int) error {
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name)}}})
	if err != nil {
		return err
	}
	defer e.stop(ctx, rt)
	batch := make([][]evtlog.Field, 10*appendBatchSize)
	for left := n; left > 0; {
		size := min(left, len(batch))
		for i := range size {
			batch[i] = gameEvent(n - left + i)
		}
		if _, err := log.AppendBatch(ctx, batch[:size]...); err != nil {
			return fmt.Errorf("fill a stream: %w", err)
		}
		left -= size
	}
	return nil
}

// start starts a runtime on the Redis of e, and returns the runtime and its first stream.
func (e *env) start(ctx context.Context, cfg fixture.Process) (*runtime.Runtime, *runtime.Stream, error) {
	cfg.Redis = e.redisConfig()
	rt, err := fixture.Start(ctx, cfg)
	if err != nil {
		return nil, nil, err
	}
	return rt, rt.Stream(cfg.Streams[0].Name), nil
}

// stop stops a runtime after a measurement. An error is only printed, because it does not
// invalidate the measurement.
func (e *env) stop(ctx context.Context, rt *runtime.Runtime) {
	if err := rt.Stop(context.WithoutCancel(ctx)); err != nil {
		fmt.Fprintln(e.progress, "stop:", err)
	}
}

// timeout limits each call of waitUntil and the lifetime of each httpConn.
const timeout = 2 * time.Minute

// waitUntil polls holds until it returns true, fails or times out. The argument what describes the
// condition for the error message.
func waitUntil(ctx context.Context, what string, holds func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		ok, err := holds()
		if err != nil {
			return fmt.Errorf("waiting until %s: %w", what, err)
		}
		if ok {
			return nil
		}
		if err := supervise.Wait(ctx, 500*time.Microsecond); err != nil {
			return fmt.Errorf("waiting until %s: %w", what, err)
		}
	}
}
