//go:build tooltests

package redislog

import (
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// includeLine matches an include, and captures its file and its names.
var includeLine = regexp.MustCompile(`(?m)^` + includePrefix + `(\S+): (.+)$`)

func TestScriptsPassLuacheck(t *testing.T) {
	t.Parallel()
	scripts, _ := fs.Glob(scriptFiles, "scripts/*.lua")
	libraries, _ := fs.Glob(scriptFiles, "scripts/lib/*.lua")
	assembled, alone := map[string]string{}, map[string]string{}
	for _, file := range scripts {
		assembled[file] = assemble(path.Base(file), map[string]bool{})
		alone[file] = declareIncludes(t, file)
	}
	for _, file := range libraries {
		alone[file] = declareIncludes(t, file) + "return " + strings.Join(definedIn(t, file), ", ")
	}
	// A script need not use all functions of a library (211), and may have named a variable like one of
	// their parameters (431).
	if out, err := luacheck(t, assembled, "--ignore", "211", "431"); err != nil {
		t.Errorf("the assembled scripts: %v\n%s", err, out)
	}
	// A library must not rely on KEYS or ARGV, so that a script's own file shows all that it receives.
	for _, file := range libraries {
		if text := readScript(t, file); strings.Contains(text, "KEYS") || strings.Contains(text, "ARGV") {
			t.Errorf("%s uses KEYS or ARGV; pass a parameter instead", file)
		}
	}
	if out, err := luacheck(t, alone); err != nil {
		t.Errorf("each file with only the names that it declares: %v\n%s", err, out)
	}
	out, err := luacheck(t, map[string]string{"bad.lua": "return redis.call('XLEN', live)"})
	if err == nil || !strings.Contains(out, "undefined variable 'live'") {
		t.Errorf("an undeclared name was not rejected: %v\n%s", err, out)
	}
}

func readScript(t *testing.T, file string) string {
	t.Helper()
	text, err := scriptFiles.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// definition matches a declaration at the top level of a file.
var definition = regexp.MustCompile(`(?m)^local (?:function )?(\w+)`)

func definedIn(t *testing.T, file string) (names []string) {
	t.Helper()
	for _, match := range definition.FindAllStringSubmatch(readScript(t, file), -1) {
		names = append(names, match[1])
	}
	return names
}

// declareIncludes returns a Lua file in which each include has become a declaration of the listed names.
func declareIncludes(t *testing.T, file string) string {
	t.Helper()
	text := readScript(t, file)
	for _, match := range includeLine.FindAllStringSubmatch(text, -1) {
		for name := range strings.SplitSeq(match[2], ", ") {
			if !slices.Contains(definedIn(t, "scripts/"+match[1]), name) {
				t.Errorf("%s includes %s from %s, which does not define it", file, name, match[1])
			}
		}
	}
	return includeLine.ReplaceAllString(text, "local $2 = ...")
}

// luacheck checks Lua files, given by name, as scripts for Redis.
func luacheck(t *testing.T, files map[string]string, flags ...string) (string, error) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, strings.ReplaceAll(name, "/", "-")), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	args := strings.Fields("--no-config --no-color --quiet --codes --no-max-line-length --std lua51 --read-globals redis KEYS ARGV")
	out, err := exec.CommandContext(t.Context(), "luacheck", slices.Concat([]string{dir}, args, flags)...).CombinedOutput()
	return string(out), err
}
