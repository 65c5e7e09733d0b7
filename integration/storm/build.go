package main

import (
	"context"
	_ "embed" // testdata/clock.c
	"encoding/json"
	"errors"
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
type programs struct{ worker, binary string }

// build builds the programs in dir, and the library that moves the clock of Redis if there is a C
// compiler. The workers run this program, unless the plant changes the source of evtlog.
func build(ctx context.Context, dir, plant string) (p programs, err error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return p, fmt.Errorf("find the source of evtlog: %w; run the storm in its repository", err)
	}
	root := strings.TrimSpace(string(out))
	p.binary = filepath.Join(dir, "evtlog")
	if err := buildWith(ctx, p.binary, "cmd/evtlog", filepath.Join(root, "cmd/evtlog/storm.go"), sweepSource); err != nil {
		return p, err
	}
	cc := exec.CommandContext(ctx, "cc", "-shared", "-fPIC", "-O1", "-x", "c", "-", "-o", p.binary+"-clock.so")
	cc.Stdin = strings.NewReader(clockSource)
	_ = cc.Run()
	r, removes := removals[plant]
	if !removes {
		p.worker, err = os.Executable()
		return p, err
	}
	source, err := r.apply(root)
	if err != nil {
		return p, err
	}
	p.worker = filepath.Join(dir, "worker")
	return p, buildWith(ctx, p.worker, "integration/storm", filepath.Join(root, r.file), source)
}

// buildWith builds a package as if a file had another source. The repository does not change.
func buildWith(ctx context.Context, to, pkg, file, source string) error {
	overlay, _ := json.Marshal(map[string]any{"Replace": map[string]string{file: to + ".go"}})
	if err := errors.Join(os.WriteFile(to+".go", []byte(source), 0o600), os.WriteFile(to+".json", overlay, 0o600)); err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "go", "build", "-ldflags=-w", "-overlay", to+".json", "-o", to, module+"/"+pkg).CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w: %s", pkg, err, out)
	}
	return nil
}
