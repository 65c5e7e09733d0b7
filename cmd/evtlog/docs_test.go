package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// command finds a command line of evtlog in a document: in a block or between backquotes.
var command = regexp.MustCompile("(?m)(?:^|`)(?:go run \\./cmd/)?evtlog ([a-z][^`\n#|<>]*)")

// markdownCode finds the code blocks and code spans of a document. A sentence may begin with "evtlog" too.
var markdownCode = regexp.MustCompile("(?s)```.*?```|`[^`]+`")

// example finds a command line in the help.
var example = regexp.MustCompile("(?:^|\\s)evtlog ([a-z][^\n#|<>]*)")

// leftOut finds a flag whose value is omitted on purpose.
var leftOut = regexp.MustCompile(`(--[a-z-]+) …`)

// parseDocumented returns the command of a line, or the error with which it rejects the line
// before it connects.
func parseDocumented(line string) (*cobra.Command, error) {
	cmd, rest, err := (&app{}).command().Find(strings.Fields(line))
	if err == nil {
		err = cmd.ParseFlags(rest)
	}
	if err != nil || cmd.Flags().NArg()+cmd.Flags().NFlag() == 0 {
		return cmd, err // the text only names it
	}
	if cmd.Flags().NArg() > 0 && cmd.Args != nil {
		err = cmd.Args(cmd, cmd.Flags().Args())
	}
	if err == nil && cmd.PreRunE != nil {
		err = cmd.PreRunE(cmd, cmd.Flags().Args())
	}
	return cmd, err
}

// Every command line in the documentation names a command, arguments and flags that exist. Those
// about a stream are run; other tests run the servers and the commands about archive nodes.
func TestDocumentedCommands(t *testing.T) {
	redis := redistest.Start(t, "--appendonly", "yes")
	t.Setenv("EVTLOG_REDIS_URL", redis.URL())
	redis.Do("XGROUP", "CREATE", "emq:{shop}:stream:orders", "mail", "0", "MKSTREAM")
	redis.Do("XADD", "orders", "*", "n", "1")
	files, err := filepath.Glob("../../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	checked, ran := 0, 0
	for _, file := range append(files, "../../README.md") {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		snippets := strings.Join(markdownCode.FindAllString(string(text), -1), "\n")
		for _, m := range command.FindAllStringSubmatch(strings.ReplaceAll(snippets, "\\\n", " "), -1) {
			line := leftOut.ReplaceAllString(strings.TrimSpace(m[1]), "$1 x:1")
			if strings.ContainsAny(line, "…") || strings.HasPrefix(line, "help ") || strings.HasSuffix(line, "--help") {
				continue // shortened on purpose, or no command of ours
			}
			cmd, err := parseDocumented(line)
			if err != nil {
				t.Errorf("%s: evtlog %s: %v", filepath.Base(file), line, err)
				continue
			}
			checked++
			if cmd.Flags().NArg() == 0 || cmd.Flags().Changed("nodes") || cmd.Flags().Changed("server") || cmd.Flags().Changed("data") || cmd.Name() == "serve" || cmd.Name() == "tail" {
				continue
			}
			if code, _, stderr := cli(t, `{"event":"hello","customer":{"id":"ada"}}`, strings.Fields(line)...); code != exitOK {
				t.Errorf("%s: evtlog %s: exit %d: %s", filepath.Base(file), line, code, stderr)
			}
			ran++
			if cmd.Name() == "delete" { // later commands need the group
				redis.Do("XGROUP", "CREATE", "emq:{shop}:stream:orders", "mail", "0", "MKSTREAM")
			}
		}
	}
	if checked < 20 || ran < 10 {
		t.Errorf("only %d commands were found, and %d run", checked, ran)
	}
}

func TestHelpExamplesAreValid(t *testing.T) {
	for queue := []*cobra.Command{(&app{}).command()}; len(queue) > 0; queue = append(queue[1:], queue[0].Commands()...) {
		for _, m := range example.FindAllStringSubmatch(strings.ReplaceAll(queue[0].Example, "\\\n", " "), -1) {
			if _, err := parseDocumented(m[1]); err != nil {
				t.Errorf("evtlog %s: %v", m[1], err)
			}
		}
	}
}
