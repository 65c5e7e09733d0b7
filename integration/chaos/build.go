package main

import (
	"context"
	_ "embed" // testdata/clock.c
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
)

const module = "github.com/evtlog/evtlog"

//go:embed testdata/clock.c
var clockSource string

// shortGCAge sets gcAge in the evtlog command, which has no flag for it.
var shortGCAge = sourceEdit{"internal/storage/filestore/gc.go", "gcAge.Load()), time.Hour", fmt.Sprintf("gcAge.Load()), %d", gcAge)}

// programs are the paths of the workers' program, and of the evtlog command, which runs the nodes.
type programs struct {
	worker, binary string
	// machine says what this machine allows.
	machine setup
}

// moduleRoot returns the directory that contains the source of evtlog.
func moduleRoot(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return "", fmt.Errorf("find the source of evtlog: %w; run the chaos test in its repository", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// build builds the programs in dir. The workers run this program, unless they need edits to the source of evtlog.
func (o options) build(ctx context.Context, dir string, withBugs bool) (p programs, err error) {
	if o.days > 0 {
		return buildForYear(ctx, dir, withBugs)
	}
	if o.transfers {
		return buildForTransfers(ctx, dir, transferEdits, withBugs)
	}
	root, err := moduleRoot(ctx)
	if err != nil {
		return p, err
	}
	if unmount, err := mount(dir); err == nil {
		unmount()
		p.machine.mounts = true
	}
	edits := directoryEdits
	if !o.inProcess {
		edits = nil
		if err := p.buildForServers(ctx, root, dir); err != nil {
			return p, err
		}
	}
	sources, err := workerSources(root, edits, withBugs)
	if err != nil {
		return p, err
	}
	if len(sources) == 0 {
		p.worker, err = os.Executable()
		return p, err
	}
	p.worker = filepath.Join(dir, "worker")
	return p, buildWith(ctx, p.worker, "integration/chaos", sources, fmt.Sprint("-race=", hasRaceDetector()))
}

// buildForServers builds the evtlog command, and the library that moves the clock of Redis if there is a C compiler.
func (p *programs) buildForServers(ctx context.Context, root, dir string) error {
	p.binary = filepath.Join(dir, "evtlog")
	p.machine.movesClock = p.buildClock(ctx) == nil
	sources := map[string]string{}
	if err := applyEdits(sources, root, shortGCAge); err != nil {
		return err
	}
	return buildWith(ctx, p.binary, "cmd/evtlog", sources)
}

// clockLibrary returns the path of the library that moves the clock of Redis.
func (p programs) clockLibrary() string { return p.binary + "-clock.so" }

func (p programs) buildClock(ctx context.Context) error {
	cc := exec.CommandContext(ctx, "cc", "-shared", "-fPIC", "-O1", "-x", "c", "-", "-o", p.clockLibrary())
	cc.Stdin = strings.NewReader(clockSource)
	return cc.Run()
}

// hasRaceDetector reports whether this program was built with -race.
func hasRaceDetector() bool {
	built, known := debug.ReadBuildInfo()
	return known && slices.Contains(built.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

// workerSources returns the edited files from which the workers are built, by their paths.
func workerSources(root string, edits []sourceEdit, withBugs bool) (sources map[string]string, err error) {
	sources = map[string]string{}
	if withBugs {
		sources, err = sourcesWithBugs(root)
		if err != nil {
			return nil, err
		}
	}
	return sources, applyEdits(sources, root, edits...)
}

// sourceEdit replaces the only occurrence of text in a file with code.
type sourceEdit struct{ file, text, code string }

// applyEdits edits the files in sources. A file that sources lacks is first read from the module at root.
func applyEdits(sources map[string]string, root string, edits ...sourceEdit) error {
	for _, e := range edits {
		path := filepath.Join(root, e.file)
		if sources[path] == "" {
			source, err := os.ReadFile(path)
			if err != nil {
				return fmt.Errorf("%w; update the edit in integration/chaos", err)
			}
			sources[path] = string(source)
		}
		if n := strings.Count(sources[path], e.text); n != 1 {
			return fmt.Errorf("%s contains %q %d times instead of once; update the edit in integration/chaos", e.file, e.text, n)
		}
		sources[path] = strings.Replace(sources[path], e.text, e.code, 1)
	}
	return nil
}

// buildWith builds a package as if some files had other sources. The repository does not change.
func buildWith(ctx context.Context, to, pkg string, sources map[string]string, flags ...string) error {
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
	args := slices.Concat([]string{"build", "-ldflags=-w", "-overlay", to + ".json", "-o", to}, flags, []string{module + "/" + pkg})
	if out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w: %s", pkg, err, out)
	}
	return nil
}
