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

// env is the server and the directory that the tests work with.
type env struct {
	options
	progress io.Writer
	dir      string
	port     string
	redis    *exec.Cmd
	// peers and evtlog build their program at the first call, and return its path.
	peers, evtlog func() (string, error)
	// runs counts the names that unused has returned.
	runs *atomic.Int64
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
	e := &env{options: o, progress: progress, dir: dir, runs: new(atomic.Int64)}
	e.peers = sync.OnceValues(func() (string, error) { return buildPeers(ctx, dir) })
	e.evtlog = sync.OnceValues(func() (string, error) { return buildEvtlog(ctx, dir) })
	if err := e.startRedis("--appendonly", "no"); err != nil {
		_ = os.RemoveAll(dir)
		return nil, err
	}
	return e, nil
}

// withRedis returns an env with a directory and a Redis of its own. The caller closes it.
func (e *env) withRedis(persistence ...string) (*env, error) {
	dir, err := e.directory("redis")
	if err != nil {
		return nil, err
	}
	own := *e
	own.dir = dir
	return &own, own.startRedis(persistence...)
}

// withSyncedRedis is withRedis with an append-only file. appendfsync is "everysec" or "always".
func (e *env) withSyncedRedis(appendfsync string) (*env, error) {
	return e.withRedis("--appendonly", "yes", "--appendfsync", appendfsync)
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

// cli runs one command with redis-cli and returns what it prints.
func (e *env) cli(ctx context.Context, words ...string) (string, error) {
	out, err := exec.CommandContext(ctx, "redis-cli", append([]string{"-p", e.port}, words...)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", words[0], err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// info returns a number from the server's INFO.
func (e *env) info(ctx context.Context, name string) (float64, error) {
	text, err := e.cli(ctx, "INFO")
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(field(text, name+":"), 64)
}

// fresh empties the server and returns a name that was not used before.
func (e *env) fresh(ctx context.Context) (string, error) {
	_, err := e.cli(ctx, "FLUSHALL")
	return e.unused("s"), err
}

// unused returns a name that was not used before.
func (e *env) unused(prefix string) string {
	return prefix + strconv.FormatInt(e.runs.Add(1), 10)
}

// directory makes a directory that was not there before.
func (e *env) directory(prefix string) (string, error) {
	dir := e.path(e.unused(prefix))
	return dir, os.Mkdir(dir, 0o700)
}

func (e *env) path(name string) string { return filepath.Join(e.dir, name) }

// scale picks the number of records: a quick run has a sixteenth, in whole
// thousands, because a peer waits for the rest of its batch of so many.
func (e *env) scale(records int) int {
	if !e.quick {
		return records
	}
	records /= 16
	if records >= 1000 {
		records -= records % 1000
	}
	return max(1, records)
}

// pick returns the value for a full or for a quick run.
func (e *env) pick(full, quick int) int {
	if e.quick {
		return quick
	}
	return full
}

const queue = "bench"

// streamOf returns the stream of the queue that has a name, and key its key in Redis.
func streamOf(name string) evtlog.StreamName { return evtlog.StreamName(queue + "/" + name) }
func key(name string) string                 { return streamOf(name).Key() }

// fields is the record of the rows that append: with the id field about 120 bytes.
var fields = []evtlog.Field{
	evtlog.F("event", "scored"),
	evtlog.F("game", "3f1d8c52-6b0e-4f6f-9c55-52a7a1c0a1de"),
	evtlog.F("payload", "0123456789012345678901234567890123456789"),
}

// xadd is the same record as words of a command; '*' lets the server choose the
// id, since redis-benchmark cannot count.
func xadd(key string) []string {
	words := []string{"XADD", key, "*", "id", "EVT0KHTOWnGLuC"}
	for _, f := range fields {
		words = append(words, f.Name, f.Value)
	}
	return words
}

// fill appends n records to a fresh stream. Limits and peers that read find the
// same records as the product, made by its own writer.
func (e *env) fill(ctx context.Context, n int) (string, error) {
	return e.fillWith(ctx, n, varied)
}

func (e *env) fillWith(ctx context.Context, n int, record func(int) []evtlog.Field) (string, error) {
	name, err := e.fresh(ctx)
	if err != nil {
		return "", err
	}
	return name, e.fillStream(ctx, name, n, record)
}

func (e *env) fillStream(ctx context.Context, name string, n int, record func(int) []evtlog.Field) error {
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name)}}})
	if err != nil {
		return err
	}
	defer e.stop(ctx, rt)
	batch := make([][]evtlog.Field, 10*perBatch)
	for left := n; left > 0; {
		size := min(left, len(batch))
		for i := range size {
			batch[i] = record(n - left + i)
		}
		if _, err := log.AppendBatch(ctx, batch[:size]...); err != nil {
			return fmt.Errorf("fill a stream: %w", err)
		}
		left -= size
	}
	return nil
}

// start starts a runtime on the server and returns it with its first stream.
func (e *env) start(ctx context.Context, cfg fixture.Process) (*runtime.Runtime, *runtime.Stream, error) {
	cfg.Redis = e.redisConfig()
	rt, err := fixture.Start(ctx, cfg)
	if err != nil {
		return nil, nil, err
	}
	return rt, rt.Stream(cfg.Streams[0].Name), nil
}

// stop ends a runtime after a measurement. It prints an error, which does not change what was
// measured.
func (e *env) stop(ctx context.Context, rt *runtime.Runtime) {
	if err := rt.Stop(context.WithoutCancel(ctx)); err != nil {
		fmt.Fprintln(e.progress, "stop:", err)
	}
}

// timeout is how long a measurement waits for a condition.
const timeout = 2 * time.Minute

// until polls a condition until it holds. The error names the condition.
func until(ctx context.Context, what string, holds func() (bool, error)) error {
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
