package memredis

import (
	"strconv"
	"strings"
)

const (
	errSyntax     errorReply = "ERR syntax error"
	errArguments  errorReply = "ERR wrong number of arguments"
	errNotInteger errorReply = "ERR value is not an integer or out of range"
)

// arguments parses a command's words from left to right. After the first error its methods return
// zero values, so a handler can read all arguments and then check once by calling end.
type arguments struct {
	words []string
	err   error
}

func (a *arguments) fail(err error) {
	if a.err == nil {
		a.err = err
	}
	a.words = nil
}

// end returns the first error, or an error if words are left.
func (a *arguments) end() error {
	if a.more() {
		a.fail(errSyntax)
	}
	return a.err
}

func (a *arguments) more() bool { return len(a.words) > 0 }

func (a *arguments) word() string {
	if !a.more() {
		a.fail(errArguments)
		return ""
	}
	word := a.words[0]
	a.words = a.words[1:]
	return word
}

// keyword returns the next word in upper case.
func (a *arguments) keyword() string { return strings.ToUpper(a.word()) }

// nextIs reports whether the next word is one of the given ones.
func (a *arguments) nextIs(names ...string) bool {
	for _, name := range names {
		if a.more() && strings.EqualFold(a.words[0], name) {
			return true
		}
	}
	return false
}

// option skips the next word if it is name, and reports whether it did.
func (a *arguments) option(name string) bool {
	found := a.nextIs(name)
	if found {
		a.word()
	}
	return found
}

func (a *arguments) integer() int64 {
	n, err := parseInteger(a.word())
	if err != nil {
		a.fail(err)
	}
	return n
}

// parseInteger accepts only the canonical form of an integer. Like Redis, it rejects "+7", "007" and "-0".
func parseInteger(text string) (int64, error) {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, errNotInteger
	}
	var canonical [20]byte
	if string(strconv.AppendInt(canonical[:0], n, 10)) != text {
		return 0, errNotInteger
	}
	return n, nil
}

// integerOption reads an optional "name value" pair, and returns fallback if it is absent.
func (a *arguments) integerOption(name string, fallback int64) int64 {
	if !a.option(name) {
		return fallback
	}
	return a.integer()
}

// rest returns the remaining words, of which there must be at least one.
func (a *arguments) rest() []string {
	if !a.more() {
		a.fail(errArguments)
	}
	words := a.words
	a.words = nil
	return words
}

// pairs is rest for an even number of words.
func (a *arguments) pairs() []string {
	if len(a.words)%2 != 0 {
		a.fail(errArguments)
	}
	return a.rest()
}
