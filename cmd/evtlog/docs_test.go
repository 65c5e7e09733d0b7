package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// command finds a command line of evtlog in a document: in a block or between backquotes.
var command = regexp.MustCompile("(?m)(?:^|`)(?:go run \\./cmd/)?evtlog ([a-z][^`\n#|<>&]*)")

// markdownCode finds the code blocks and code spans of a document. A sentence may begin with "evtlog" too.
var markdownCode = regexp.MustCompile("(?s)```.*?```|`[^`]+`")

// leftOut finds a flag whose value is omitted on purpose.
var leftOut = regexp.MustCompile(`(--[a-z-]+) …`)

// shellWord matches one argument of a command line, which may be quoted.
var shellWord = regexp.MustCompile(`'([^']*)'|"([^"]*)"|(\S+)`)

func shellWords(line string) []string {
	return mapSlice(shellWord.FindAllStringSubmatch(line, -1), func(m []string) string { return m[1] + m[2] + m[3] })
}

// parseDocumented returns the command of a line, or the error with which it rejects the line
// before it connects.
func parseDocumented(line string) (*cobra.Command, error) {
	root := (&app{}).command()
	root.InitDefaultCompletionCmd()
	cmd, rest, err := root.Find(shellWords(line))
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

// runsOnRedisAlone reports whether a parsed command needs only a Redis that contains the manual's
// example stream and group. That Redis then takes the place of "--data events".
func runsOnRedisAlone(cmd *cobra.Command) bool {
	flags := cmd.Flags()
	if flags.NArg() == 0 || flags.Changed("nodes") || flags.Changed("server") || cmd.Name() == "serve" || cmd.Name() == "tail" {
		return false
	}
	if !flags.Changed("data") {
		return true
	}
	needsStoredData := cmd.Name() == "erase" || cmd.Name() == "trim" || cmd.Name() == "restore" || flags.Changed("id") || flags.Changed("records") || flags.Changed("expire")
	isExample := slices.Contains([]string{"shop/orders", "shop/orders mail"}, strings.Join(flags.Args(), " "))
	return isExample && !needsStoredData && cmd.Flag("data").Value.String() == "events"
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
		isOutput := func(code string) bool { return strings.HasPrefix(code, "```text") }
		snippets := strings.Join(slices.DeleteFunc(markdownCode.FindAllString(string(text), -1), isOutput), "\n")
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
			if !runsOnRedisAlone(cmd) {
				continue
			}
			line = strings.Replace(line, " --data events", "", 1)
			if code, _, stderr := cli(t, `{"event":"hello","customer":{"id":"ada"}}`, shellWords(line)...); code != exitOK {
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
