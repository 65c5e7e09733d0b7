package standin

import (
	"strconv"
	"strings"
)

const (
	errSyntax     rejection = "ERR syntax error"
	errArguments  rejection = "ERR wrong number of arguments"
	errNotInteger rejection = "ERR value is not an integer or out of range"
)

// arguments reads the words of a command from left to right. It keeps the first error and then
// returns zero values, so a command reads all of its arguments and checks once, with end.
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

// next reports whether the next word is one of the given ones.
func (a *arguments) next(names ...string) bool {
	for _, name := range names {
		if a.more() && strings.EqualFold(a.words[0], name) {
			return true
		}
	}
	return false
}

// option skips the next word if it is name, and reports whether it did.
func (a *arguments) option(name string) bool {
	found := a.next(name)
	if found {
		a.word()
	}
	return found
}

func (a *arguments) integer() int64 {
	n, err := strconv.ParseInt(a.word(), 10, 64)
	if err != nil {
		a.fail(errNotInteger)
	}
	return n
}

// integerOption reads name and an integer. It returns otherwise if name is not next.
func (a *arguments) integerOption(name string, otherwise int64) int64 {
	if !a.option(name) {
		return otherwise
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
