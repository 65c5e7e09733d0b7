package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// commandLoad is the workload of the embedded rows. Each key receives its first event before the
// clock starts, and then commands go to random keys. The phases are limited by time, because the
// systems differ widely in speed. measureCommands in bench/peers must do the same work.
type commandLoad struct {
	keys int
	// concurrent is how long entityCallers callers send commands, and solo is how long a single
	// caller does so afterwards.
	concurrent, solo time.Duration

	// The peers do not implement the remaining settings.

	// creating is the length of a last phase, in which each command goes to a new key.
	creating time.Duration
	// streams is the number of streams over which the keys are spread. Zero means one.
	streams int
	// passivate keeps only a tenth of the entities in memory.
	passivate bool
	// readers adds an ordered group and a follower to each stream.
	readers bool
}

// scaled returns the load, reduced if the run is quick.
func (l commandLoad) scaled(e *env) commandLoad {
	divisor := time.Duration(e.pick(1, 16))
	l.keys = e.scale(l.keys)
	l.concurrent /= divisor
	l.solo /= divisor
	l.creating /= divisor
	return l
}

func (l commandLoad) maxActive() int {
	if l.passivate {
		return l.keys / 10
	}
	return l.keys
}

// warmUpCallers is high, because large batches shorten the unmeasured warm-up. Passivated entities
// read those batches again, so their batches must have the usual size.
func (l commandLoad) warmUpCallers() int {
	if l.passivate {
		return entityCallers
	}
	return 512
}

func (l commandLoad) onPeer(work string, flags ...string) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		load := l.scaled(e)
		sizes := []string{"-key-count", strconv.Itoa(load.keys), "-concurrent", load.concurrent.String(), "-solo", load.solo.String()}
		return e.runPeer(ctx, work, 0, entityCallers, append(sizes, flags...)...)
	}
}

func (l commandLoad) onEvtlog(ctx context.Context, e *env) (sample, error) {
	return e.inNewDirectory(ctx, func(rt *runtime.Runtime) (sample, error) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		g := &game{load: l.scaled(e), fail: cancel}
		for range max(1, l.streams) {
			if err := g.addStream(ctx, rt); err != nil {
				return sample{}, err
			}
		}
		s, err := g.play(ctx, e)
		return s, errors.Join(err, context.Cause(ctx))
	})
}

// inNewDirectory calls f with a runtime on a new data directory.
func (e *env) inNewDirectory(ctx context.Context, f func(*runtime.Runtime) (sample, error)) (sample, error) {
	dir := e.path(e.uniqueName("data"))
	defer os.RemoveAll(dir)
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return sample{}, err
	}
	defer e.stop(ctx, rt)
	return f(rt)
}

// A game is one run of a commandLoad on evtlog.
type game struct {
	load   commandLoad
	logs   []*runtime.Stream
	boards []*entity.Entities[board, any]
	// handled and followed count the records that the groups and the followers have received.
	handled, followed atomic.Int64
	// fail ends the run when a follower fails.
	fail context.CancelCauseFunc
}

// addStream opens a stream with its entities and readers. The follower runs until ctx ends.
func (g *game) addStream(ctx context.Context, rt *runtime.Runtime) error {
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: streamOf("matches" + strconv.Itoa(len(g.logs)))})
	if err != nil {
		return err
	}
	boards, err := entity.Start(ctx, log, entity.Config[board, any]{Apply: (*board).apply, Types: moveTypes, MaxActive: g.load.maxActive()})
	if err != nil {
		return err
	}
	g.logs = append(g.logs, log)
	g.boards = append(g.boards, boards)
	if !g.load.readers {
		return nil
	}
	go g.follow(ctx, log)
	_, err = log.Group("g").Consume(ctx, g.handle, runtime.ConsumerConfig{Ordered: true})
	return err
}

func (g *game) handle(context.Context, evtlog.Delivery) error {
	g.handled.Add(1)
	return nil
}

func (g *game) follow(ctx context.Context, log *runtime.Stream) {
	for _, err := range log.Follow(ctx, evtlog.ID{}) {
		if err != nil {
			g.fail(err)
			return
		}
		g.followed.Add(1)
	}
}

// awaitReaders waits until the readers, if there are any, have received the given number of records.
func (g *game) awaitReaders(ctx context.Context, records int) error {
	if !g.load.readers {
		return nil
	}
	return waitUntil(ctx, "the group and the follower have caught up", func() (bool, error) {
		return min(g.handled.Load(), g.followed.Load()) >= int64(records), nil
	})
}

func (g *game) move(ctx context.Context, match int, key string) error {
	_, err := g.boards[match%len(g.boards)].Do(ctx, key, move)
	return err
}

// play runs the warm-up and the phases, and verifies that every event was stored.
func (g *game) play(ctx context.Context, e *env) (sample, error) {
	keys := matchKeys(g.load.keys)
	moveIn := func(match int) error { return g.move(ctx, match, keys[match]) }
	err := distribute(len(keys), g.load.warmUpCallers(), func(_, match int) error { return moveIn(match) })
	if err != nil {
		return sample{}, err
	}
	if err := g.awaitReaders(ctx, len(keys)); err != nil {
		return sample{}, err
	}
	command := func() error { return moveIn(rand.IntN(len(keys))) }
	s, err := e.measureFor(g.load.concurrent, entityCallers, command, func(calls int) error { return g.awaitReaders(ctx, len(keys)+calls) })
	if err != nil {
		return sample{}, err
	}
	solo, err := e.measureFor(g.load.solo, 1, command, nil)
	if err != nil {
		return sample{}, err
	}
	var created atomic.Int64
	create := func() error {
		match := len(keys) + int(created.Add(1))
		return g.move(ctx, match, matchKey(match))
	}
	newKeys, err := e.measureFor(g.load.creating, entityCallers, create, nil)
	if err != nil {
		return sample{}, err
	}
	s.soloP50 = solo.p50
	s.newKeys = &newKeys
	return s, g.checkStored(ctx, len(keys)+s.records+solo.records+newKeys.records)
}

func (g *game) checkStored(ctx context.Context, want int) error {
	stored := 0
	for _, log := range g.logs {
		n, err := countWindow(ctx, log, evtlog.Window{})
		if err != nil {
			return err
		}
		stored += n
	}
	return checkCount(stored, want, nil)
}
