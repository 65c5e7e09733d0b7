package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"
)

// peersModule is the directory of the program that runs workloads on peers, which are the systems
// that evtlog is compared with. The path is relative to the repository's root.
const peersModule = "bench/peers"

// peerResult is the JSON output of the peers program. It mirrors Result in bench/peers.
// runCommands reports in the same form.
type peerResult struct {
	Records    int     `json:"records"`
	Seconds    float64 `json:"seconds"`
	P50        float64 `json:"p50_us"`
	P99        float64 `json:"p99_us"`
	SoloP50    float64 `json:"solo_p50_us"`
	Allocs     uint64  `json:"allocs"`
	Bytes      uint64  `json:"bytes"`
	CPUSeconds float64 `json:"cpu_seconds"`
}

func (r peerResult) sample() sample {
	return sample{
		records: r.Records, elapsed: seconds(r.Seconds), p50: r.P50, p99: r.P99, soloP50: r.SoloP50,
		allocs: r.Allocs, bytes: r.Bytes, clientCPU: seconds(r.CPUSeconds),
	}
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// buildPeers builds the peers program in dir and returns the path of the binary.
func buildPeers(ctx context.Context, dir string) (string, error) {
	root, err := moduleRoot(ctx)
	if err != nil {
		return "", err
	}
	program := filepath.Join(dir, "peers")
	cmd := exec.CommandContext(ctx, "go", "build", "-C", filepath.Join(root, peersModule), "-o", program, ".")
	// The caller's workspace and vendor settings must not apply to this module.
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off", "GOFLAGS=-mod=readonly")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("the peers cannot be built (their versions are pinned in %s/go.mod and come from the Go module proxy): %w: %s", peersModule, err, out)
	}
	return program, nil
}

func moduleRoot(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "github.com/evtlog/evtlog").Output()
	if err != nil {
		return "", fmt.Errorf("run the bench inside the repository: %w", err)
	}
	return string(bytes.TrimSpace(out)), nil
}

// runPeer runs a workload in the peers program, and returns the sample that the program reports.
func (e *env) runPeer(ctx context.Context, work string, records, callers int, flags ...string) (sample, error) {
	program, err := e.peers()
	if err != nil {
		return sample{}, err
	}
	dir, err := os.MkdirTemp(e.dir, "peer-")
	if err != nil {
		return sample{}, err
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	flags = append(flags, "-dir", dir, "-n", strconv.Itoa(records), "-callers", strconv.Itoa(callers))
	return sampleFrom(exec.CommandContext(ctx, program, append(flags, work)...))
}

// sampleFrom runs a command that prints a peerResult.
func sampleFrom(cmd *exec.Cmd) (sample, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	flushPageCache() // the command must not pay for writing back its input or earlier files
	out, err := cmd.Output()
	if err != nil {
		return sample{}, fmt.Errorf("%s: %w: %s", cmd, err, stderr.String())
	}
	var r peerResult
	if err := json.Unmarshal(out, &r); err != nil {
		return sample{}, fmt.Errorf("%s: cannot read %q: %w", cmd, out, err)
	}
	return r.sample(), nil
}

// measureJetStream measures a JetStream workload with webhook events. sync sets JetStream's
// sync_interval, and is "always", "1s" or "default".
func measureJetStream(work, sync string, events int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		file := e.path("webhooks.jsonl")
		if err := writeWebhooks(file, webhookVariety); err != nil {
			return sample{}, err
		}
		defer os.Remove(file)
		return e.runPeer(ctx, work, e.scale(events), pipelineCallers, "-events", file, "-sync", sync)
	}
}
