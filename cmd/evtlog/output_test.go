package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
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
		Streams: []runtime.StreamConfig{{Name: "q/s", Archive: store, Durability: runtime.Batch(10_000)}},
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
