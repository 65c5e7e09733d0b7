package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// idleStreamsTest measures streams with archive and retention that were used and are idle now.
func idleStreamsTest(ctx context.Context, e *env) ([]Row, error) {
	const many, few = 1000, 20
	// Both measurements mostly wait, so they run at the same time, each on its own server.
	second, err := newEnv(ctx, e.options, e.progress)
	if err != nil {
		return nil, err
	}
	defer second.close()
	var commands, connections, consumed float64
	var both sync.WaitGroup
	var manyErr, fewErr error
	both.Go(func() { commands, connections, manyErr = idleStreams(ctx, e, many, false) })
	both.Go(func() { consumed, _, fewErr = idleStreams(ctx, second, few, true) })
	both.Wait()
	row := func(name, unit string, streams int, value, most float64) Row {
		return Row{Name: name, Unit: unit, Product: value, Note: fmt.Sprintf("%d streams with archive and retention", streams)}.judge(value, atMost(most))
	}
	return []Row{
		row("idle-stream", "commands/s", many, commands, 2),
		row("idle-stream-consumer", "commands/s", few, consumed, 5),
		row("idle-connections", "connections", many, connections, 20),
	}, errors.Join(manyErr, fewErr)
}

// idleStreams returns the commands a second for each of n streams, and the connections of all.
// The full run counts for a minute, so that it includes the pass of an idle stream.
func idleStreams(ctx context.Context, e *env, n int, consume bool) (commands, connections float64, err error) {
	name, err := e.fresh(ctx)
	if err != nil {
		return 0, 0, err
	}
	store, err := volume.Open(e.path(name + ".db"))
	if err != nil {
		return 0, 0, err
	}
	defer store.Close()
	var cfg fixture.Process
	for i := range n {
		s := runtime.StreamConfig{Name: streamOf(fmt.Sprint(name, "-", i)), Retention: evtlog.KeepLast(100), Archive: store}
		if cfg.Streams = append(cfg.Streams, s); consume {
			cfg.Consumers = append(cfg.Consumers, fixture.Consumer{Stream: s.Name, Group: "g", Handler: func(context.Context, evtlog.Delivery) error { return nil }})
		}
	}
	rt, _, err := e.start(ctx, cfg)
	if err != nil {
		return 0, 0, err
	}
	defer e.stop(ctx, rt)
	for _, s := range rt.Streams() {
		if _, err := s.Append(ctx, evtlog.F("n", "1")); err != nil {
			return 0, 0, err
		}
	}
	after := func(seconds int, field string) float64 {
		_ = supervise.Wait(ctx, time.Duration(seconds)*time.Second)
		info, failed := e.cli(ctx, "INFO")
		_, info, _ = strings.Cut(info, field+":")
		info, _, _ = strings.Cut(info, "\r")
		value, unread := strconv.ParseFloat(info, 64)
		err = errors.Join(err, failed, unread)
		return value
	}
	seconds := e.pick(60, 10)
	before := after(12, "total_commands_processed")
	commands = (after(seconds, "total_commands_processed") - before) / float64(seconds*n)
	connections = after(0, "connected_clients") - 1 // without that of INFO
	return commands, connections, err
}
