package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const testContexts = `
current: local
contexts:
  local: {redis: "redis://local:1", nodes: "a:1,b:1"}
  prod: {redis: "redis://:secret@prod:1", archive: f}
`

func writeFile(t *testing.T, name, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Flags win over the environment, and that over the context.
func TestConnectionSettings(t *testing.T) {
	t.Setenv("EVTLOG_CONTEXTS", writeFile(t, "contexts.yaml", testContexts))
	for _, c := range []struct{ line, variable, redis, nodes, archive string }{
		{"", "", "redis://local:1", "[a:1,b:1]", ""},
		{"--context prod", "", "redis://:secret@prod:1", "[]", "f"},
		{"", "EVTLOG_CONTEXT=prod", "redis://:secret@prod:1", "[]", "f"},
		{"", "EVTLOG_REDIS_URL=redis://env:1", "redis://env:1", "[a:1,b:1]", ""},
		{"--redis redis://flag:1", "EVTLOG_REDIS_URL=redis://env:1", "redis://flag:1", "[a:1,b:1]", ""},
		{"--archive g", "", "redis://local:1", "[]", "g"},
		{"--archive g", "EVTLOG_NODES=c:1", "redis://local:1", "[]", "g"},
		{"", "EVTLOG_ARCHIVE=h", "redis://local:1", "[]", "h"},
		{"--nodes d:1", "EVTLOG_ARCHIVE=h", "redis://local:1", "[d:1]", ""},
	} {
		t.Run(c.line+" "+c.variable, func(t *testing.T) {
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
			if err := a.connect(cmd); err != nil {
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

func TestContextCommand(t *testing.T) {
	t.Setenv("EVTLOG_CONTEXTS", writeFile(t, "contexts.yaml", testContexts))
	if code, out, stderr := cli(t, "", "context"); code != exitOK || !strings.Contains(out, "local (current)") || strings.Contains(out, "secret") {
		t.Errorf("exit %d: %s%s", code, out, stderr)
	}
	if code, _, stderr := cli(t, "", "stream", "ls", "--context", "test"); code != exitUsage || !strings.Contains(stderr, "local, prod") {
		t.Errorf("an unknown context: exit %d: %s", code, stderr)
	}
	t.Setenv("EVTLOG_CONTEXTS", writeFile(t, "contexts.yaml", "contexts: {a: {redsi: x}}"))
	if code, _, stderr := cli(t, "", "stream", "ls"); code != exitUsage || !strings.Contains(stderr, "redsi") {
		t.Errorf("an unknown setting: exit %d: %s", code, stderr)
	}
}

func TestMistakesInTheContextsAreRejectedWithoutTheirSecrets(t *testing.T) {
	for text, want := range map[string]string{
		"active: prod": "active",
		"contexts: {a: {redis:redis://:hidden@host}}": "space after each colon",
		"contexts: {a: hidden}":                       "line 1",
	} {
		t.Setenv("EVTLOG_CONTEXTS", writeFile(t, "contexts.yaml", text))
		if code, _, stderr := cli(t, "", "context"); code != exitUsage || !strings.Contains(stderr, want) || strings.Contains(stderr, "hidden") {
			t.Errorf("%s: exit %d: %s", text, code, stderr)
		}
	}
	t.Setenv("EVTLOG_CONTEXTS", "/no/such/contexts.yaml")
	if code, _, stderr := cli(t, "", "context"); code != exitUsage || !strings.Contains(stderr, "/no/such") {
		t.Errorf("a file that is named and missing: exit %d: %s", code, stderr)
	}
}

// The file of "evtlog serve" wins over the current context, a flag over the file.
func TestServeRedis(t *testing.T) {
	t.Setenv("EVTLOG_CONTEXTS", writeFile(t, "contexts.yaml", testContexts))
	config := writeFile(t, "serve.yaml", "redis: {url: 'redis://file:1'}\nstreams: [{name: cm/feed}]")
	for flags, want := range map[string]string{
		"": " file:1", "--context prod": " prod:1", "--redis redis://flag:1": " flag:1",
	} {
		code, out, stderr := cli(t, "", append([]string{"serve", "--check", "--config", config}, strings.Fields(flags)...)...)
		if code != exitOK || !strings.Contains(out, want) || strings.Contains(out, "secret") {
			t.Errorf("%q: exit %d, want %s: %s%s", flags, code, want, out, stderr)
		}
	}
}
