package main

import (
	"slices"
	"time"
)

// plainCommands is the workload that the peers also run, and the baseline of the embedded-mix rows.
var plainCommands = commandLoad{keys: 10_000, concurrent: 3 * time.Second, solo: time.Second}

const commandRate, commandLatency = "commands/s", "µs (p50)"

func soloLatency(s sample) float64 { return s.soloP50 }

func embeddedBenchmarks() []benchmark {
	plain := &side{measure: settled(plainCommands.onEvtlog)}
	return []benchmark{
		combinePairings(slices.Concat(peerPairings(plain), mixPairings(plain))...),
		slowDiskBenchmark(),
		comparison{
			name: "embedded-keys", against: "100 keys", unit: commandRate, target: atLeast(0.7),
			limit:   settled(commandLoad{keys: 100, concurrent: plainCommands.concurrent}.onEvtlog),
			product: settled(commandLoad{keys: 100_000, concurrent: plainCommands.concurrent}.onEvtlog),
		}.asBenchmark(),
	}
}

// peerPairings compares plain commands with the same work on other systems.
func peerPairings(plain *side) []pairing {
	synced := &side{measure: plainCommands.onPeer("jetstream-commands", "-sync", "always")}
	unsynced := &side{measure: plainCommands.onPeer("jetstream-commands", "-sync", "default")}
	sqlite := &side{measure: plainCommands.onPeer("sqlite-commands")}
	batched := &side{measure: plainCommands.onPeer("sqlite-batched-commands")}
	const (
		vsSynced  = "embedded JetStream, both sync each write"
		vsDefault = "embedded JetStream's default, synced each 2 minutes"
		vsSQLite  = "SQLite, one transaction for each command"
		vsBatched = "SQLite, concurrent commands share a transaction"
	)
	return []pairing{
		{comparison{name: "embedded-commands", against: vsSynced, unit: commandRate, target: atLeast(7)}, plain, synced},
		{comparison{name: "embedded-commands-vs-batched", against: vsBatched, unit: commandRate, target: atLeast(1.2)}, plain, batched},
		{comparison{name: "embedded-commands-vs-sqlite", against: vsSQLite, unit: commandRate, informative: true}, plain, sqlite},
		{comparison{name: "embedded-commands-vs-default", against: vsDefault, unit: commandRate, informative: true}, plain, unsynced},
		{comparison{name: "embedded-latency", against: vsSynced, unit: commandLatency, metric: soloLatency, target: atMost(1)}, plain, synced},
		{comparison{name: "embedded-latency-vs-sqlite", against: vsSQLite, unit: commandLatency, metric: soloLatency, target: atMost(1.25)}, plain, sqlite},
		{comparison{name: "embedded-latency-vs-default", against: vsDefault, unit: commandLatency, metric: soloLatency, informative: true}, plain, unsynced},
	}
}

// mixPairings compares what applications do with plain commands.
func mixPairings(plain *side) []pairing {
	keys, d := plainCommands.keys, plainCommands.concurrent
	read := &side{measure: settled(commandLoad{keys: keys, concurrent: d, readers: true}.onEvtlog)}
	spread := &side{measure: settled(commandLoad{keys: keys, concurrent: d, streams: 8}.onEvtlog)}
	// Two rows share this side, because its warm-up takes longer than their measurements.
	large := &side{measure: settled(commandLoad{keys: 10 * keys, concurrent: d, passivate: true, creating: d}.onEvtlog)}
	newKeys := func(s sample) sample { return *s.newKeys }
	const against = "plain commands"
	return []pairing{
		{comparison{name: "embedded-mix", against: against, unit: commandRate, target: atLeast(0.45)}, read, plain},
		{comparison{name: "embedded-mix-new-keys", against: against, unit: commandRate, phase: newKeys, target: atLeast(0.3)}, large, plain},
		{comparison{name: "embedded-mix-passivated", against: against, unit: commandRate, target: atLeast(0.2)}, large, plain},
		{comparison{name: "embedded-mix-streams", against: against, unit: commandRate, informative: true}, spread, plain},
	}
}
