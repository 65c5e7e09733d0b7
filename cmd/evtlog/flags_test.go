package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// fieldName matches the names of Go configuration fields.
var fieldName = regexp.MustCompile(`\b(?:[A-Z][a-z]+){2,}\b|\b(?:Config|Addresses|Peers|Bootstrap|Rejoin|Dir)\b|\b(?:ID|Cluster|Node) ["=]`)

// Nothing listens on port 1, so a command that tried to connect would fail with a different exit
// code.
func TestInvalidFlagsAreRejectedBeforeConnecting(t *testing.T) {
	t.Setenv("EVTLOG_REDIS_URL", "redis://127.0.0.1:1")
	const where = " q/s"
	for line, want := range map[string]string{
		// An unset shell variable must not widen the effect of a command.
		"replay --redis=" + where:                                            "--redis",
		"replay --archive=" + where:                                          "--archive",
		"replay --nodes=" + where:                                            "--nodes",
		"replay --from=" + where:                                             "--from",
		"dead retry --yes --id=" + where:                                     "--id",
		"dead retry --yes --group=" + where:                                  "--group",
		"dead list --to=" + where:                                            "--to",
		"archive verify --archive=":                                          "--archive",
		"archive status --nodes=":                                            "--nodes",
		"archive serve --dir=":                                               "--dir",
		"replay --tls-cert c" + where:                                        "--tls-cert",
		"replay --cluster c --archive f" + where:                             "--cluster",
		"replay --archive-timeout 1s" + where:                                "--archive-timeout",
		"replay --nodes h:1 --archive f" + where:                             "--archive and --nodes",
		"doctor --nodes h:1 --archive f":                                     "--archive and --nodes",
		"replay --nodes h:1 --archive-timeout -1s" + where:                   "--archive-timeout -1s",
		"replay --nodes h:1" + where:                                         "requires --cluster",
		"replay --nodes h" + where:                                           `--nodes "h"`,
		"archive status --nodes http://h:1":                                  `--nodes "http://h:1"`,
		"archive status --timeout 0":                                         "--timeout 0s",
		"archive status --timeout -1s":                                       "--timeout -1s",
		"archive verify --archive d --nodes h:1":                             "--nodes",
		"archive verify --archive d --timeout 1s":                            "--timeout",
		"archive serve --dir d --name a --cluster c --bootstrap --non-voter": "--non-voter",
		"append --timeout 0" + where:                                         "--timeout 0s",
		"group seek --to oldest --dry-run" + where:                           "missing argument GROUP",
		"group remove-member --yes" + where + " g":                           "missing argument CONSUMER",
		"group remove-member --min-idle 0 --yes" + where + " g m":            "--min-idle 0s",
		"group remove-member --successor a/b --yes" + where + " g m":         "--successor",
		"group info" + where + " a/b":                                        "group name",
		"dead list --group a/b" + where:                                      "--group",
		"archive recover --yes":                                              "--dir, --name and --cluster",
		"help nonsense":                                                      "nonsense",
		"help stream nonsense":                                               "nonsense",
	} {
		if code, out, stderr := cli(t, "", strings.Fields(line)...); code != exitUsage || !strings.Contains(stderr, want) || out != "" {
			t.Errorf("%s: exit %d, want %d with %q; printed %q; stderr: %s", line, code, exitUsage, want, out, stderr)
		}
	}
}

func TestMissingFileIsUsageError(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	absent := filepath.Join(t.TempDir(), "absent")
	for _, line := range []string{
		"replay --redis " + srv.URL() + " q/s --archive " + absent,
		"archive verify --archive " + absent,
		"archive compact --dir " + absent,
		"archive compact --dir " + t.TempDir(),
		"archive status --tls-cert " + absent + " --tls-key k --tls-ca a",
		"archive recover --dry-run --name a --cluster c --dir " + absent,
	} {
		if code, _, stderr := cli(t, "", strings.Fields(line)...); code != exitUsage || strings.HasPrefix(stderr, "evtlog: evtlog") {
			t.Errorf("%s: exit %d: %s", line, code, stderr)
		}
	}
}

// An error must name the flag, not the Go configuration field.
func TestErrorsNameFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	node := "archive serve --dir " + dir + " --name a --cluster c"
	for line, want := range map[string]string{
		"replay q/s --redis nowhere":               "--redis or $EVTLOG_REDIS_URL",
		"append q/s --redis nowhere":               "--redis or $EVTLOG_REDIS_URL",
		"doctor --redis nowhere":                   "",
		"archive serve":                            "--dir",
		"archive serve --dir " + dir:               "--name",
		"archive serve --dir " + dir + " --name a": "--cluster",
		node: "Use --peers to join a cluster, or --bootstrap",
		node + " --bootstrap --listen 0.0.0.0:7461":                     "--allow-insecure-network",
		node + " --bootstrap --peers nowhere":                           "--peers",
		node + " --bootstrap --advertise nowhere":                       "--advertise",
		"archive recover --dry-run --name a/b --cluster c --dir " + dir: "--name",
	} {
		code, out, stderr := cli(t, "", strings.Fields(line)...)
		if code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, want %d with %q; stderr: %s", line, code, exitUsage, want, stderr)
		}
		if name := fieldName.FindString(out + stderr); name != "" {
			t.Errorf("%s: it speaks of the field %s: %s%s", line, name, out, stderr)
		}
	}
}

func TestUnknownFlagErrorIncludesAdvice(t *testing.T) {
	t.Parallel()
	o := operator{t: t}
	o.run("group pause shop/orders mail --yes", false, "needs no confirmation")
	o.run("group pause shop/orders mail --dry-run", false, `Run "evtlog group pause --help"`)
	o.run("group rm shop/orders mail --yes", false, `Did you mean "delete"?`)
}

// A flag whose variable is never read would be accepted and do nothing.
func TestEveryFlagIsRead(t *testing.T) {
	t.Parallel()
	source := parseSource(t)
	for variable, flag := range source.flags {
		if !source.read[variable] {
			t.Errorf("--%s sets %s, which is never read", flag, variable.Name())
		}
	}
	var check func(cmd *cobra.Command)
	check = func(cmd *cobra.Command) {
		for _, f := range collect(cmd.LocalFlags().VisitAll) {
			if !source.declared[f.Name] {
				t.Errorf("--%s of %q is declared in a way that this test does not see", f.Name, cmd.CommandPath())
			}
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check((&app{}).command())
}

// flagSource holds the flag declarations and uses found in this package's source.
type flagSource struct {
	declared map[string]bool
	// flags names the flag that sets a variable or field of this package.
	flags map[types.Object]string
	read  map[types.Object]bool
}

func parseSource(t *testing.T) flagSource {
	t.Helper()
	fset := token.NewFileSet()
	entries, err := os.ReadDir(".")
	if err != nil {
		t.Fatal(err)
	}
	var files []*ast.File
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".go") && !strings.HasSuffix(e.Name(), "_test.go") {
			file, err := parser.ParseFile(fset, e.Name(), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}
	}
	// Imports are not loaded, so type errors about imported names are expected.
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}}
	conf := types.Config{Error: func(error) {}}
	_, _ = conf.Check("main", fset, files, info)

	s := flagSource{declared: map[string]bool{}, flags: map[types.Object]string{}, read: map[types.Object]bool{}}
	set := map[*ast.Ident]bool{} // uses of a variable that do not read it
	for _, file := range files {
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.AssignStmt:
				for _, left := range n.Lhs {
					set[assigned(left)] = true
				}
			case *ast.CallExpr:
				if name := flagName(n); name != "" {
					s.declared[name] = true
					target := assigned(n.Args[0])
					set[target] = true
					if v := info.Uses[target]; v != nil { // else a field of another package
						s.flags[v] = name
					}
				}
			}
			return true
		})
	}
	for use, v := range info.Uses {
		if !set[use] {
			s.read[v] = true
		}
	}
	return s
}

// flagName returns the name in a call such as f.StringVar(&v, "name", …), or "".
func flagName(call *ast.CallExpr) string {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || len(call.Args) < 3 {
		return ""
	}
	for _, arg := range call.Args[:2] {
		name, ok := arg.(*ast.BasicLit)
		if ok && name.Kind == token.STRING && (strings.HasSuffix(method.Sel.Name, "Var") || method.Sel.Name == "StringP") {
			return strings.Trim(name.Value, `"`)
		}
	}
	return ""
}

// assigned returns the name of the variable or field in an expression such as &v or a.v.
func assigned(e ast.Expr) *ast.Ident {
	switch e := e.(type) {
	case *ast.UnaryExpr:
		return assigned(e.X)
	case *ast.SelectorExpr:
		return e.Sel
	case *ast.Ident:
		return e
	}
	return nil
}

func writeFile(t *testing.T, name, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestFlagsOverrideEnvironment(t *testing.T) {
	for _, c := range []struct{ line, variable, redis, nodes, archive string }{
		{"", "", "", "[]", ""},
		{"", "EVTLOG_REDIS_URL=redis://env:1", "redis://env:1", "[]", ""},
		{"--redis redis://flag:1", "EVTLOG_REDIS_URL=redis://env:1", "redis://flag:1", "[]", ""},
		{"", "EVTLOG_NODES=a:1,b:1", "", "[a:1,b:1]", ""},
		{"--archive g", "EVTLOG_NODES=c:1", "", "[]", "g"},
		{"", "EVTLOG_ARCHIVE=h", "", "[]", "h"},
		{"--nodes d:1", "EVTLOG_ARCHIVE=h", "", "[d:1]", ""},
	} {
		t.Run(c.line+" "+c.variable, func(t *testing.T) {
			t.Setenv("EVTLOG_REDIS_URL", "")
			if name, value, ok := strings.Cut(c.variable, "="); ok {
				t.Setenv(name, value)
			}
			a := &app{}
			cmd, rest, err := a.command().Find(strings.Fields("replay " + c.line))
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.ParseFlags(rest); err != nil {
				t.Fatal(err)
			}
			if err := readEnvironment(cmd); err != nil {
				t.Fatal(err)
			}
			for name, want := range map[string]string{"redis": c.redis, "nodes": c.nodes, "archive": c.archive} {
				if got := cmd.Flags().Lookup(name).Value.String(); got != want {
					t.Errorf("--%s is %q, want %q", name, got, want)
				}
			}
		})
	}
}

func TestRedisFlagOverridesConfigFile(t *testing.T) {
	config := writeFile(t, "serve.yaml", "redis: {url: 'redis://file:1'}\nstreams: [{name: cm/feed}]")
	for flags, want := range map[string]string{
		"": " file:1", "--redis redis://:secret@flag:1": " flag:1",
	} {
		code, out, stderr := cli(t, "", append([]string{"serve", "--check", "--config", config}, strings.Fields(flags)...)...)
		if code != exitOK || !strings.Contains(out, want) || strings.Contains(out, "secret") {
			t.Errorf("%q: exit %d, want %s: %s%s", flags, code, want, out, stderr)
		}
	}
}

func TestKeyFlags(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	srv.Do("XADD", "emq:{q}:stream:s.dead", "*", "key", "ada", "dead_reason", "no", "dead_attempts", "1", "dead_group", "g", "dead_origin", "EVT0KHTOWnGLuC")
	for _, step := range []struct {
		args, in    string
		code, lines int
		text        string
	}{
		{"append --key ada", "1\n2\n", 0, 2, ""},
		{"append --key-from c.id", `{"c":{"id":"ada"}}` + "\n" + `{"c":{"id":12345678901234567891}}` + "\n{}\n", 1, 2, "line 3"},
		{"append --key-from c", `{"c":""}`, 1, 0, "1 to 256 bytes"},
		{"append --key-from [after.id,before.id].0 --key-optional", `{"after":null,"before":{"id":"eve"}}` + "\n{}\n" + `{"after":{"id":null}}`, 0, 3, ""},
		{"append --key-from c --key-optional", `{"c":{}}`, 1, 0, "not a string or a number"},
		{"append --key-optional", "1", 2, 0, "requires --key-from"},
		{"replay --key eve", "", 0, 1, ""},
		{"append --key ada --records", `{"key":"bob"}`, 1, 0, `"bob"`},
		{"append --key ada --key-from c", "1", 2, 0, "--key-from"},
		{"replay --key ada", "", 0, 3, `"key":"ada","data":2`},
		{"replay --key 12345678901234567891", "", 0, 1, ""},
		{"replay --key bob", "", 0, 0, ""},
		{"dead list -o jsonl --key ada", "", 0, 1, ""},
		{"dead list -o jsonl --key bob", "", 0, 0, ""},
		{"tail --key " + strings.Repeat("k", 257), "", 2, 0, "1 to 256 bytes"},
	} {
		code, out, stderr := cli(t, step.in, append(strings.Fields(step.args), "--redis", srv.URL(), "q/s")...)
		if code != step.code || strings.Count(out, "\n") != step.lines || !strings.Contains(out+stderr, step.text) {
			t.Errorf("%s: exit %d\n%s%s", step.args, code, out, stderr)
		}
	}
}

func TestCompactIgnoresArchiveVariable(t *testing.T) {
	t.Setenv("EVTLOG_ARCHIVE", damagedArchive(t))
	wantExit(t, exitUsage, "no archive file specified", "", "archive", "compact", "--yes")
}
