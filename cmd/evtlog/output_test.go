package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// commands returns every command that has -o.
func commands(root *cobra.Command) (list []*cobra.Command) {
	for _, cmd := range root.Commands() {
		list = append(list, commands(cmd)...)
		if cmd.Flags().Lookup("output") != nil {
			list = append(list, cmd)
		}
	}
	return list
}

// Every command supports table, json and jsonl. Commands that print records also support ID.
func TestEveryCommandSupportsCommonFormats(t *testing.T) {
	records := []string{"evtlog append", "evtlog replay", "evtlog tail"}
	list := commands((&app{}).command())
	if len(list) < 20 {
		t.Fatalf("only %d commands have -o", len(list))
	}
	for _, cmd := range list {
		want := "output format: table|json|jsonl"
		if slices.Contains(records, cmd.CommandPath()) {
			want += "|id"
		}
		if got := cmd.Flags().Lookup("output").Usage; got != want {
			t.Errorf("%s: %s, want %s", cmd.CommandPath(), got, want)
		}
	}
}

// Each format is checked with zero, one and two items.
func TestFormats(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	for name, lines := range map[string]int{"none": 0, "one": 1, "two": 2} {
		where := []string{"--redis", srv.URL(), "q/" + name}
		command := func(line string) []string { return append(strings.Fields(line), where...) }
		for _, format := range []string{"json", "jsonl", "table", "id"} {
			in := strings.Repeat("{\"n\":\"1\"}\n", lines)
			code, out, stderr := cli(t, in, command("append -o "+format)...)
			checkFormat(t, "append", format, code, out, stderr, lines)
			srv.Do("DEL", "emq:{q}:stream:"+name)
		}
		cli(t, `{"n":"1"}`+"\n", command("append")...)
		for i := range lines {
			srv.Do("XGROUP", "CREATE", "emq:{q}:stream:"+name, "g"+string(rune('a'+i)), "0")
			srv.Do("XADD", "emq:{q}:stream:"+name, "9999999999999-"+string(rune('1'+i))+"000000000", "n", "1")
		}
		for _, line := range []string{"group list"} {
			for _, format := range []string{"json", "jsonl"} {
				code, out, stderr := cli(t, "", command(line+" -o "+format)...)
				checkFormat(t, line, format, code, out, stderr, lines)
			}
		}
		for _, line := range []string{"stream info"} {
			code, out, stderr := cli(t, "", command(line+" -o json")...)
			checkFormat(t, line, "json", code, out, stderr, -1)
		}
		code, out, stderr := cli(t, "", command("stream info -o jsonl")...)
		checkFormat(t, "stream info", "jsonl", code, out, stderr, 1)
	}
}

// checkFormat checks that out contains n items, or a single object if n is negative.
func checkFormat(t *testing.T, command, format string, code int, out, stderr string, n int) {
	t.Helper()
	var list []any
	ok := code == exitOK && strings.Count(out, "\n") == n
	switch {
	case format == "json" && n < 0:
		ok = code == exitOK && json.Unmarshal([]byte(out), &map[string]any{}) == nil
	case format == "json":
		ok = code == exitOK && json.Unmarshal([]byte(out), &list) == nil && list != nil && len(list) == n
	case format == "jsonl":
		for line := range strings.Lines(out) {
			ok = ok && json.Unmarshal([]byte(line), &map[string]any{}) == nil
		}
	}
	if !ok {
		t.Errorf("%s -o %s: exit %d, printed %q for %d; stderr: %s", command, format, code, out, n, stderr)
	}
}

// servers are the commands that print one line for people and then run until a signal.
var servers = []string{"serve", "archive serve"}

// The JSON output of each command must match docs/reference/output.schema.json.
func TestOutputSchema(t *testing.T) {
	long.SkipIfShort(t)
	redis := redistest.Start(t, "--appendonly", "yes")
	t.Setenv("EVTLOG_REDIS_URL", redis.URL())
	a := serveNode(t, []string{"archive", "serve"}, newNode(t, "a"), "--bootstrap")
	// A single voter leads permanently. With two, a busy machine causes elections, which doctor reports.
	serveNode(t, []string{"archive", "serve"}, newNode(t, "b"), "--peers", a.address, "--non-voter")
	t.Setenv("EVTLOG_CLUSTER", "c")
	t.Setenv("EVTLOG_NODES", a.address)
	wait.For(t, "the second node", func() bool {
		var nodes []statusView
		decode(t, &nodes, "archive", "status")
		return len(nodes) == 2
	})
	fillStream(t, redis, a.address)
	var unfinished []pendingView
	decode(t, &unfinished, "pending", "list", "q/s")
	pending := unfinished[0].ID.String()
	backup := filepath.Join(t.TempDir(), "backup")
	file := filepath.Join(backup, "archive.db")
	served := serveData(t, t.TempDir(), nil)
	served.post(t, 0, 1)

	var done []string
	for _, c := range []struct{ command, args string }{
		{"version", ""},
		{"archive create", backup + ".db"},
		{"backup", "--server " + served.url + " --to " + backup + "-of-a-server"},
		{"demo", "--headless --duration 1s"},
		{"doctor", ""},
		{"append", "q/s"},
		{"replay", "q/s"},
		{"tail", "q/s --from 1h"},
		{"stream list", ""},
		{"stream info", "q/s"},
		{"group list", "q/s"},
		{"group info", "q/s g"},
		{"pending list", "q/s"},
		{"pending retry", "q/s g " + pending},
		{"pending dead-letter", "q/s g --yes " + pending},
		{"group remove-member", "q/s g idle --min-idle 1ms --yes"},
		{"group pause", "q/s g"},
		{"group seek", "q/s g --to oldest --yes"},
		{"group resume", "q/s g"},
		{"dead list", "q/s"},
		{"dead retry", "q/s --limit 1 --yes"},
		{"dead drop", "q/s --limit 1 --yes"},
		{"group delete", "q/s g --yes"},
		{"archive status", ""},
		{"archive verify", ""},
		{"backup", "--to " + backup},
		{"archive compact", "--dry-run --archive " + file},
		{"archive compact", "--yes --archive " + file},
		{"archive repair", "--dry-run --bucket " + t.TempDir()},
		{"restore", "--yes --from " + backup},
		{"erase", "q/s ada --dry-run --bucket " + t.TempDir()},
		{"stream configure", "q/s --durability commit"},
		{"stream trim", "q/s --keep-last 1 --yes"},
		{"stream delete", "q/s --yes"},
		{"archive transfer", "--to a"},
		{"archive remove", "--node b --yes --force"},
		{"archive recover", "--dir " + a.dir + " --name a --cluster c --yes"},
		{"archive compact", "--yes --dir " + a.dir},
	} {
		if c.command == "archive recover" {
			a.stop()
		}
		checkReply(t, c.command, strings.Fields(c.args))
		done = append(done, c.command)
	}
	for _, command := range leafCommands((&app{}).command()) {
		if !slices.Contains(done, command) && !slices.Contains(servers, command) {
			t.Errorf("%q is missing in this test", command)
		}
	}
}

// checkReply runs a command and compares what it prints with the definition that has its name.
func checkReply(t *testing.T, command string, args []string) {
	t.Helper()
	schema, err := jsonschema.NewCompiler().Compile("../../docs/reference/output.schema.json#/$defs/" + strings.ReplaceAll(command, " ", "-"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out := &watchedBuffer{then: func() {}}
	if command == "tail" {
		out.then = interrupt
	}
	var stderr bytes.Buffer
	line := slices.Concat(strings.Fields(command), args, []string{"-o", "json"})
	if code := run(ctx, line, strings.NewReader("{\"event\":\"hello\"}\n"), out, &stderr); code != exitOK {
		t.Errorf("%v: exit %d: %s%s", line, code, out, &stderr)
		return
	}
	reply, err := jsonschema.UnmarshalJSON(bytes.NewReader(out.Bytes()))
	if err == nil {
		err = schema.Validate(reply)
	}
	if list, ok := reply.([]any); err == nil && ok && len(list) == 0 {
		err = errors.New("the list is empty, so nothing was compared")
	}
	if err != nil {
		t.Errorf("%v: %v\n%s", line, err, out)
	}
}

// watchedBuffer calls then after each write.
type watchedBuffer struct {
	bytes.Buffer
	then func()
}

func (w *watchedBuffer) Write(p []byte) (int, error) {
	defer w.then()
	return w.Buffer.Write(p)
}

// leafCommands returns the paths of the commands without subcommands, such as "group list".
func leafCommands(cmd *cobra.Command) (all []string) {
	for _, sub := range cmd.Commands() {
		if sub.Hidden {
			continue
		}
		if sub.Runnable() && (!sub.HasSubCommands() || sub.Flags().Lookup("output") != nil) {
			all = append(all, strings.TrimPrefix(sub.CommandPath(), "evtlog "))
		}
		all = append(all, leafCommands(sub)...)
	}
	return all
}

// fillStream makes the stream q/s with an archive, a group that has a member with pending
// records, and dead letters.
func fillStream(t *testing.T, redis *redistest.Server, node string) {
	t.Helper()
	store, err := client.New(client.Config{Cluster: "c", Addresses: []string{node}})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis:   runtime.Redis{URL: redis.URL()},
		Streams: []runtime.StreamConfig{{Name: "q/s", Archive: store}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{MaxDeliveries: 1},
			Handler: func(context.Context, evtlog.Delivery) error { return errors.New("declined") },
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if _, err := rt.Stream("q/s").Append(t.Context(), evtlog.F("event", "hello")); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(rt.Drain(t.Context()), rt.Stream("q/s").ArchiveAndTrim(t.Context()), rt.Stop(context.Background())); err != nil {
		t.Fatal(err)
	}
	redis.Do("XADD", "emq:{q}:stream:s", "*", "event", "hello")
	redis.Do("XREADGROUP", "GROUP", "g", "idle", "STREAMS", "emq:{q}:stream:s", ">")
}
