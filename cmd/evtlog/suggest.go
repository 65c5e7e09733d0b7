package main

import (
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/evtlog/evtlog/internal/codec/redact"
	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/storage/suggest"
)

// suggestionPattern matches a command that a message tells the operator to run.
var suggestionPattern = regexp.MustCompile(`\brun (?:"evtlog [^"]+"|evtlog doctor\b)`)

// completeSuggestions adds the connection flags of the running command to the commands that text
// suggests, so that they reach the same streams when they are pasted.
func (a *app) completeSuggestions(text string) string {
	if a.running == nil {
		return text
	}
	return suggestionPattern.ReplaceAllStringFunc(text, func(suggestion string) string {
		line := strings.Trim(strings.TrimPrefix(suggestion, "run "), `"`)
		words := strings.Fields(line)
		flags, applies := a.connectionFlagsFor(words[1:])
		if !applies {
			return suggestion
		}
		if !slices.Contains(words, "--data") { // otherwise the line is already quoted
			line = strings.Join(mapSlice(words, suggest.Quote), " ")
		}
		return `run "` + strings.Join(append([]string{line}, mapSlice(flags, suggest.Quote)...), " ") + `"`
	})
}

// connectionFlagsFor returns the flags to add to a suggested command line. applies is false if the
// line is complete, or if it is a command such as restore, whose target the operator must choose.
func (a *app) connectionFlagsFor(args []string) (flags []string, applies bool) {
	target, _, err := a.running.Root().Find(args)
	if err != nil {
		return nil, false
	}
	usesRedis := target.Flag("server") != nil || target.CommandPath() == "evtlog archive repair"
	usesArchive := slices.Contains([]string{"evtlog archive status", "evtlog archive verify", "evtlog archive compact"}, target.CommandPath())
	if !usesRedis && !usesArchive || slices.Contains(args, "--help") {
		return nil, false
	}
	names := append([]string{"data"}, environmentFlags...)
	if slices.Contains(args, "--data") {
		names = []string{"redis"} // a directory stores everything but the credentials of its Redis
	}
	for _, name := range names {
		if slices.Contains(args, "--"+name) {
			return nil, false
		}
		accepted := target.Flag(name) != nil && (usesRedis || name != "redis")
		if value := a.flagValue(name); accepted && value != "" {
			flags = append(flags, "--"+name, redact.URLs(value))
		}
	}
	return flags, true
}

// flagValue returns the value of a flag of the running command, in the syntax of the command line.
// It returns "" if the flag is unset, or if the suggested command will find the value in the environment.
func (a *app) flagValue(name string) string {
	if !a.running.Flags().Changed(name) {
		return a.configuredFlags[name]
	}
	value := a.running.Flag(name).Value
	if list, ok := value.(interface{ GetSlice() []string }); ok {
		return strings.Join(list.GetSlice(), ",")
	}
	return value.String()
}

// connectionFlagsOf returns the flags with which a command reaches the streams of a server's configuration.
func connectionFlagsOf(cfg server.Config) map[string]string {
	flags := map[string]string{"data": string(cfg.Data)}
	if cfg.Data == "" {
		c := cfg.Archive
		flags = map[string]string{
			"archive": c.File, "bucket": c.Bucket, "nodes": strings.Join(c.Nodes, ","), "cluster": c.Cluster,
			"tls-ca": c.CA, "tls-cert": c.Cert, "tls-key": c.Key,
		}
	}
	if os.Getenv(envVariable("redis")) == "" {
		flags["redis"] = cfg.Redis.URL
	}
	return flags
}
