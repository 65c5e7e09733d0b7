package main

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/internal/testing/redistest"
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

// The three formats are known to every command, and id to those whose lines are records.
func TestOneSetOfFormats(t *testing.T) {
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

// json prints one document, jsonl a line for each thing, and id the ids alone, whether
// there are none, one or two.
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
		for _, line := range []string{"group ls"} {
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

// checkFormat checks n things that were printed, or at one object when n is below 0.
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
