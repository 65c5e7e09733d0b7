package main

import (
	"regexp"
	"slices"
	"strings"

	"github.com/evtlog/evtlog/internal/codec/redact"
)

var (
	// suggestionPattern matches a command that a message tells the operator to run.
	suggestionPattern = regexp.MustCompile(`\brun (?:"evtlog [^"]+"|evtlog doctor\b)`)
	// shellSafePattern matches a word that needs no quotes.
	shellSafePattern = regexp.MustCompile(`^[\w@%+=:,./-]+$`)
)

// completeSuggestions adds the connection flags of the running command to the commands that text
// suggests, so that they reach the same streams when they are pasted.
func (a *app) completeSuggestions(text string) string {
	if a.running == nil {
		return text
	}
	return suggestionPattern.ReplaceAllStringFunc(text, func(suggestion string) string {
		words := strings.Fields(strings.Trim(strings.TrimPrefix(suggestion, "run "), `"`))
		flags, applies := a.connectionFlagsFor(words[1:])
		if !applies {
			return suggestion
		}
		return `run "` + strings.Join(mapSlice(append(words, flags...), shellQuote), " ") + `"`
	})
}

// connectionFlagsFor returns the flags to add to a suggested command line. applies is false if the
// line is complete, or if it is a command such as restore, whose target the operator must choose.
func (a *app) connectionFlagsFor(args []string) (flags []string, applies bool) {
	target, _, err := a.running.Root().Find(args)
	if err != nil {
		return nil, false
	}
	usesStreams := target.Flag("server") != nil
	usesArchive := slices.Contains([]string{"evtlog archive status", "evtlog archive verify", "evtlog archive repair"}, target.CommandPath())
	if !usesStreams && !usesArchive || slices.Contains(args, "--help") {
		return nil, false
	}
	for _, name := range append([]string{"data"}, environmentFlags...) {
		if slices.Contains(args, "--"+name) {
			return nil, false
		}
		accepted := target.Flag(name) != nil && (usesStreams || name != "redis")
		if accepted && a.running.Flags().Changed(name) {
			flags = append(flags, "--"+name, redact.URLs(a.flagValue(name)))
		}
	}
	return flags, true
}

// flagValue returns the value of a flag of the running command, in the syntax of the command line.
func (a *app) flagValue(name string) string {
	value := a.running.Flag(name).Value
	if list, ok := value.(interface{ GetSlice() []string }); ok {
		return strings.Join(list.GetSlice(), ",")
	}
	return value.String()
}

// shellQuote quotes a word for a POSIX shell if necessary.
func shellQuote(word string) string {
	if shellSafePattern.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
