package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// idleTime returns the period over which the CPU usage of an idle process is measured.
func (e *env) idleTime() time.Duration { return time.Duration(e.pick(10, 2)) * time.Second }

// runIdleStreams measures the load on Redis from streams that were written once and then left idle.
func runIdleStreams(ctx context.Context, e *env) ([]Row, error) {
	const streams = 1000
	commands, err := idleCommandRate(ctx, e, streams)
	row := Row{Name: "idle-stream", Unit: "commands/s", Product: commands, Note: fmt.Sprintf("%d streams with archive and retention", streams)}
	return []Row{row.withResult(commands, atMost(2))}, err
}

// idleCommandRate opens n streams and returns the Redis commands per second per idle stream. A full
// run counts for a minute, so that it includes the periodic cycles of idle streams.
func idleCommandRate(ctx context.Context, e *env, n int) (float64, error) {
	name, err := e.resetRedis(ctx)
	if err != nil {
		return 0, err
	}
	store, err := archivefile.Create(e.path(name + ".db"))
	if err != nil {
		return 0, err
	}
	defer store.Close()
	var cfg fixture.Process
	for i := range n {
		s := runtime.StreamConfig{Name: streamOf(fmt.Sprint(name, "-", i)), Retention: evtlog.KeepLast(100), Archive: store}
		cfg.Streams = append(cfg.Streams, s)
	}
	rt, _, err := e.start(ctx, cfg)
	if err != nil {
		return 0, err
	}
	defer e.stop(ctx, rt)
	for _, s := range rt.Streams() {
		if _, err := s.Append(ctx, evtlog.F("n", "1")); err != nil {
			return 0, err
		}
	}
	before, err := e.commandsAfter(ctx, 12)
	if err != nil {
		return 0, err
	}
	seconds := e.pick(60, 10)
	after, err := e.commandsAfter(ctx, seconds)
	return (after - before) / float64(seconds*n), err
}

// commandsAfter sleeps for the given number of seconds, and then returns the total number of
// commands that Redis has processed.
func (e *env) commandsAfter(ctx context.Context, seconds int) (float64, error) {
	if err := supervise.Wait(ctx, time.Duration(seconds)*time.Second); err != nil {
		return 0, err
	}
	return e.redisInfo(ctx, "total_commands_processed")
}

const manyStreams = 10_000

// runManyStreams measures how long it takes to open many empty streams sequentially, with an
// archive file and a local bucket. After the streams have become idle, it measures the process's
// CPU usage.
func runManyStreams(ctx context.Context, e *env) ([]Row, error) {
	e, err := e.withSyncedRedis("everysec")
	if err != nil {
		return nil, err
	}
	defer e.close()
	file, err := archivefile.Create(e.path("archive.db"))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	store, err := history.New(file, history.Config{Bucket: e.path("history")})
	if err != nil {
		return nil, err
	}
	var cfg fixture.Process
	for i := range e.scale(manyStreams) {
		cfg.Streams = append(cfg.Streams, runtime.StreamConfig{Name: streamOf(strconv.Itoa(i)), Archive: store})
	}
	var rt *runtime.Runtime
	opening, err := e.measure(len(cfg.Streams), func() (err error) {
		rt, _, err = e.start(ctx, cfg)
		return err
	})
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	if err := supervise.Wait(ctx, e.idleTime()); err != nil {
		return nil, err
	}
	idle, err := e.measure(1, func() error { return supervise.Wait(ctx, e.idleTime()) })
	if err != nil {
		return nil, err
	}
	if state := rt.Health().State; state != notice.Ready {
		return nil, fmt.Errorf("the runtime with %d idle streams is %s", len(cfg.Streams), state)
	}
	open := Row{Name: "many-streams", Unit: "s to open", Product: opening.elapsed.Seconds(), Note: fmt.Sprintf("%d streams", len(cfg.Streams))}
	cpu := Row{
		Name: "many-streams-idle", Unit: "% of a core", Product: idle.percentOfCore(idle.clientCPU),
		Note: fmt.Sprintf("the redis-server used %.1f %%", idle.percentOfCore(idle.serverCPU)),
	}
	return []Row{open.withResult(open.Product, atMost(10)), cpu.withResult(cpu.Product, atMost(10))}, nil
}
