package main

import (
	"context"
	_ "embed" // testdata/clock.c
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const module = "github.com/evtlog/evtlog"

//go:embed testdata/clock.c
var clockSource string

// sweepSource is added to the evtlog command, which has no setting for it.
var sweepSource = fmt.Sprintf("package main\nimport %q\nfunc init() { logfile.SetSweepAge(%d) }\n", module+"/internal/logfile", sweepAge)

// programs are the paths of the workers' program, and of the evtlog command, which runs the nodes.
type programs struct {
	worker, binary string
	// machine says what this machine allows.
	machine setup
}

// build builds the programs in dir, and the library that moves the clock of Redis if there is a C
// compiler. The workers run this program, unless they need the plants in the source of evtlog.
func build(ctx context.Context, dir string, withPlants bool) (p programs, err error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return p, fmt.Errorf("find the source of evtlog: %w; run the storm in its repository", err)
	}
	root := strings.TrimSpace(string(out))
	p.binary = filepath.Join(dir, "evtlog")
	if err := buildWith(ctx, p.binary, "cmd/evtlog", map[string]string{filepath.Join(root, "cmd/evtlog/storm.go"): sweepSource}); err != nil {
		return p, err
	}
	cc := exec.CommandContext(ctx, "cc", "-shared", "-fPIC", "-O1", "-x", "c", "-", "-o", p.binary+"-clock.so")
	cc.Stdin = strings.NewReader(clockSource)
	p.machine.movesClock = cc.Run() == nil
	if unmount, err := mount(dir); err == nil {
		unmount()
		p.machine.mounts = true
	}
	if !withPlants {
		p.worker, err = os.Executable()
		return p, err
	}
	sources, err := plantedSources(root)
	if err != nil {
		return p, err
	}
	p.worker = filepath.Join(dir, "worker")
	return p, buildWith(ctx, p.worker, "integration/storm", sources)
}

// buildWith builds a package as if some files had other sources. The repository does not change.
func buildWith(ctx context.Context, to, pkg string, sources map[string]string) error {
	replace := map[string]string{}
	for file, source := range sources {
		replace[file] = fmt.Sprintf("%s-%d.go", to, len(replace))
		if err := os.WriteFile(replace[file], []byte(source), 0o600); err != nil {
			return err
		}
	}
	overlay, _ := json.Marshal(map[string]any{"Replace": replace})
	if err := os.WriteFile(to+".json", overlay, 0o600); err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "go", "build", "-ldflags=-w", "-overlay", to+".json", "-o", to, module+"/"+pkg).CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w: %s", pkg, err, out)
	}
	return nil
}
