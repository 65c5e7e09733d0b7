package main

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog/internal/codec/redact"
)

// Throughout evtlog, a message reads "what failed: why; remedy". The command line prints the remedy
// as a sentence on its own line.

// remedySeparator introduces the remedy in a message.
const remedySeparator = "; "

var (
	// separatorPattern matches remedySeparator, and also the quoted values and parentheses in which a
	// semicolon does not introduce a remedy.
	separatorPattern = regexp.MustCompile(`'\\?.'|"(?:[^"\\]|\\.)*"|\([^()]*\)|` + remedySeparator)
	// plainWordPattern matches a first word that can be capitalized, unlike a path or a setting's name.
	plainWordPattern = regexp.MustCompile(`^[a-z]+(,? |$)`)
)

// printError prints err to standard error, without any credentials that its URLs contain.
func (a *app) printError(err error) {
	text := withFlagNames(err.Error(), err)
	if failed, ok := errors.AsType[*fs.PathError](err); ok && strings.Contains(failed.Path, remedySeparator) {
		text = strings.ReplaceAll(text, " "+failed.Path, " "+strconv.Quote(failed.Path)) // keeps the path on one line
	}
	a.notify("evtlog: %s", redact.URLs(text))
}

// notify prints a message for the operator to standard error.
func (a *app) notify(format string, args ...any) {
	fmt.Fprint(a.stderr, formatMessage(a.completeSuggestions(fmt.Sprintf(format, args...))))
}

// formatMessage moves each remedy in text to its own line. Joined errors occupy one line each, and
// a remedy that consecutive errors share is printed once, after the last of them.
func formatMessage(text string) string {
	var out strings.Builder
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		problem, remedies := cutRemedy(line)
		fmt.Fprintln(&out, problem)
		repeated := i+1 < len(lines) && strings.HasSuffix(lines[i+1], remedySeparator+remedies)
		for remedies != "" && !repeated {
			var remedy string
			remedy, remedies = cutRemedy(remedies)
			fmt.Fprintln(&out, sentence(remedy))
		}
	}
	return out.String()
}

// cutRemedy splits one line of a message. An indented line is a command to copy, and has no remedy.
func cutRemedy(line string) (problem, remedy string) {
	if strings.TrimLeft(line, " \t") != line {
		return line, ""
	}
	for _, match := range separatorPattern.FindAllStringIndex(line, -1) {
		if line[match[0]:match[1]] == remedySeparator {
			return line[:match[0]], line[match[1]:]
		}
	}
	return line, ""
}

// sentence capitalizes and punctuates a remedy.
func sentence(text string) string {
	if plainWordPattern.MatchString(text) && !strings.HasPrefix(text, "evtlog ") {
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	if strings.TrimRight(text, ".?:") == text {
		text += "."
	}
	return text
}

// withoutRemedy returns the message of err without its remedies.
func withoutRemedy(err error) string {
	lines := strings.Split(err.Error(), "\n")
	for i, line := range lines {
		lines[i], _ = cutRemedy(line)
	}
	return strings.Join(lines, "\n")
}

// withRemedy replaces the remedy of a library error, which may refer to the Go API, with advice for
// the command line.
func withRemedy(err error, format string, args ...any) error {
	return &rewordedError{text: withoutRemedy(err) + remedySeparator + fmt.Sprintf(format, args...), err: err}
}

// rewordedError replaces the message of an error, but keeps its identity and therefore its exit code.
type rewordedError struct {
	text string
	err  error
}

func (e *rewordedError) Error() string { return e.text }

func (e *rewordedError) Unwrap() error { return e.err }
