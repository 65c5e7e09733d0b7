package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/evtlog/evtlog/internal/demo/child"
)

// syncDelay is added to each sync in the slow-disk rows, to imitate a network volume.
const syncDelay = 2 * time.Millisecond

func slowDiskBenchmark() benchmark {
	product := &side{measure: onSlowDisk(measureCommandsInChild)}
	batched := &side{measure: onSlowDisk(plainCommands.onPeer("sqlite-batched-commands"))}
	const against = "batched SQLite, 2 ms added to each sync of both"
	return combinePairings(
		pairing{comparison{name: "embedded-slow-disk", against: against, unit: commandRate, target: atLeast(0.75)}, product, batched},
		pairing{comparison{name: "embedded-slow-disk-latency", against: against, unit: commandLatency, metric: soloLatency, target: atMost(1.1)}, product, batched},
	)
}

// onSlowDisk delays the syncs of the process in which m runs a commandLoad. The measurement fails if
// the commands did not wait for the delay, for example because the system syncs with O_DSYNC.
func onSlowDisk(m measurement) measurement {
	return func(ctx context.Context, e *env) (s sample, err error) {
		syncs, err := delaySyncs(func() (err error) {
			s, err = m(ctx, e)
			return err
		})
		if err != nil {
			return s, err
		}
		s.note = fmt.Sprintf("%d syncs were delayed, including the warm-up", syncs)
		// A sync can serve at most one command of each caller.
		if syncs*entityCallers < s.records || s.soloP50 < float64(syncDelay.Microseconds()) {
			return s, fmt.Errorf("the delay missed some commands: %d commands had %d syncs, and one caller waited %.0f µs; check how the system syncs", s.records, syncs, s.soloP50)
		}
		return s, nil
	}
}

// measureCommandsInChild measures plainCommands on evtlog in a child process.
func measureCommandsInChild(_ context.Context, e *env) (sample, error) {
	dir, err := e.makeDir("child")
	if err != nil {
		return sample{}, err
	}
	return sampleFrom(child.Self("commands", dir, "-quick="+strconv.FormatBool(e.quick), "-cpuprofile="+e.nextProfile("child")))
}

// runCommands is the child process of measureCommandsInChild. args contains a directory and flags.
func runCommands(ctx context.Context, args []string, out io.Writer) error {
	o, err := parseFlags(args[1:], os.Stderr)
	if err != nil {
		return err
	}
	s, err := plainCommands.onEvtlog(ctx, newEnvWithoutRedis(o, os.Stderr, args[0]))
	if err != nil {
		return err
	}
	return json.NewEncoder(out).Encode(peerResult{
		Records: s.records, Seconds: s.elapsed.Seconds(), P50: s.p50, P99: s.p99, SoloP50: s.soloP50,
		Allocs: s.allocs, Bytes: s.bytes, CPUSeconds: s.clientCPU.Seconds(),
	})
}
