package main

import (
	"context"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// warmUpCallers exceeds entityCallers, because larger batches shorten the unmeasured warm-up.
const warmUpCallers = 512

// commandLoad is the workload of the embedded rows. Each key receives its first event before the
// clock starts, and then commands go to random keys. The phases are limited by time, because the
// systems differ widely in speed. measureCommands in bench/peers must do the same work.
type commandLoad struct {
	keys int
	// concurrent is how long entityCallers callers send commands, and solo is how long a single
	// caller does so afterwards.
	concurrent, solo time.Duration
}

func embeddedBenchmarks() []benchmark {
	load := commandLoad{keys: 10_000, concurrent: 3 * time.Second, solo: time.Second}
	product := &side{measure: settled(load.onEvtlog)}
	synced := &side{measure: load.onPeer("jetstream-commands", "-sync", "always")}
	unsynced := &side{measure: load.onPeer("jetstream-commands", "-sync", "default")}
	sqlite := &side{measure: load.onPeer("sqlite-commands")}
	batched := &side{measure: load.onPeer("sqlite-batched-commands")}
	const (
		vsSynced  = "embedded JetStream, both sync each write"
		vsDefault = "embedded JetStream's default, synced each 2 minutes"
		vsSQLite  = "SQLite, one transaction for each command"
		vsBatched = "SQLite, concurrent commands share a transaction"
		rate      = "commands/s"
		latency   = "µs (p50)"
	)
	solo := func(s sample) float64 { return s.soloP50 }
	return []benchmark{
		combinePairings(
			pairing{comparison{name: "embedded-commands", against: vsSynced, unit: rate, target: atLeast(5)}, product, synced},
			pairing{comparison{name: "embedded-commands-vs-sqlite", against: vsSQLite, unit: rate, informative: true}, product, sqlite},
			pairing{comparison{name: "embedded-commands-vs-batched", against: vsBatched, unit: rate, informative: true}, product, batched},
			pairing{comparison{name: "embedded-commands-vs-default", against: vsDefault, unit: rate, informative: true}, product, unsynced},
			pairing{comparison{name: "embedded-latency", against: vsSynced, unit: latency, metric: solo, target: atMost(2.5)}, product, synced},
			pairing{comparison{name: "embedded-latency-vs-sqlite", against: vsSQLite, unit: latency, metric: solo, informative: true}, product, sqlite},
			pairing{comparison{name: "embedded-latency-vs-default", against: vsDefault, unit: latency, metric: solo, informative: true}, product, unsynced},
		),
		comparison{
			name: "embedded-keys", against: "100 keys", unit: rate, target: atLeast(0.7),
			limit:   settled(commandLoad{keys: 100, concurrent: load.concurrent}.onEvtlog),
			product: settled(commandLoad{keys: 100_000, concurrent: load.concurrent}.onEvtlog),
		}.asBenchmark(),
	}
}

// scaled returns the load, reduced if the run is quick.
func (l commandLoad) scaled(e *env) commandLoad {
	divisor := time.Duration(e.pick(1, 16))
	return commandLoad{keys: e.scale(l.keys), concurrent: l.concurrent / divisor, solo: l.solo / divisor}
}

func (l commandLoad) onPeer(work string, flags ...string) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		load := l.scaled(e)
		sizes := []string{"-key-count", strconv.Itoa(load.keys), "-concurrent", load.concurrent.String(), "-solo", load.solo.String()}
		return e.runPeer(ctx, work, "", 0, entityCallers, append(sizes, flags...)...)
	}
}

func (l commandLoad) onEvtlog(ctx context.Context, e *env) (sample, error) {
	return e.inDirectory(ctx, func(_ *runtime.Runtime, log *runtime.Stream) (sample, error) {
		return l.scaled(e).onStream(ctx, e, log)
	})
}

func (l commandLoad) onStream(ctx context.Context, e *env, log *runtime.Stream) (sample, error) {
	boards, err := entity.Start(ctx, log, entity.Config[board, any]{Apply: (*board).apply, Types: moveTypes, MaxActive: l.keys})
	if err != nil {
		return sample{}, err
	}
	keys := matchKeys(l.keys)
	moveIn := func(match int) error {
		_, err := boards.Do(ctx, keys[match], move)
		return err
	}
	err = distribute(l.keys, warmUpCallers, func(_, match int) error { return moveIn(match) })
	if err != nil {
		return sample{}, err
	}
	command := func() error { return moveIn(rand.IntN(l.keys)) }
	s, err := e.measureFor(l.concurrent, entityCallers, command)
	if err != nil {
		return sample{}, err
	}
	solo, err := e.measureFor(l.solo, 1, command)
	if err != nil {
		return sample{}, err
	}
	s.soloP50 = solo.p50
	stored, err := countWindow(ctx, log, evtlog.Window{})
	return s, checkCount(stored, l.keys+s.records+solo.records, err)
}
