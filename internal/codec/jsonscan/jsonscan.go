// Package jsonscan checks JSON, removes its white space and splits it, all in one scan.
//
// It accepts the same texts as encoding/json, which needs several slow scans for that. Like
// encoding/json it does not check UTF-8. encoding/json/jsontext can replace this package once evtlog
// requires a Go that has it.
//
// The package does no I/O.
package jsonscan

import (
	"iter"
	"math/bits"
	"strings"
)

// maxDepth is the deepest nesting that encoding/json accepts.
const maxDepth = 10_000

// Valid reports whether text is one JSON value.
func Valid(text string) bool {
	s := New(text)
	s.skipValue()
	return s.Done()
}

// Compact returns text without white space between its tokens. ok is false if text is not one JSON value.
func Compact(text string) (value string, ok bool) {
	s := New(text)
	value = s.Value()
	return value, s.Done()
}

// Scanner reads one JSON value, whole or in parts. After invalid input all methods return nothing.
// Trust their results only once [Scanner.Done] has returned true.
type Scanner struct {
	text  string
	at    int
	depth int
	// spaces counts the bytes of white space before at.
	spaces int
	failed bool
}

// New returns a scanner at the beginning of text.
func New(text string) *Scanner { return &Scanner{text: text} }

// Done reports whether the scanner has read valid JSON up to the end of the text.
func (s *Scanner) Done() bool {
	s.Peek()
	return !s.failed && s.at == len(s.text)
}

// Peek returns the first byte of the next value, or 0 at the end of the text.
func (s *Scanner) Peek() byte {
	for ; s.at < len(s.text); s.at++ {
		if c := s.text[s.at]; c > ' ' || !isSpace(c) {
			return c
		}
		s.spaces++
	}
	return 0
}

// Value reads the next value, and returns it without white space. If it had none, the result is a part of the text.
func (s *Scanner) Value() string {
	s.Peek()
	start, spaces := s.at, s.spaces
	s.skipValue()
	switch {
	case s.failed:
		return ""
	case s.spaces == spaces:
		return s.text[start:s.at]
	}
	return withoutSpaces(s.text[start:s.at], s.spaces-spaces)
}

// Elements reads an array. It yields the index of each element, and the loop must read that element.
func (s *Scanner) Elements() iter.Seq[int] {
	return func(yield func(int) bool) {
		more := s.open('[', ']')
		for i := 0; more && yield(i); i++ {
			more = s.next(']')
		}
	}
}

// Members reads an object. It yields each name with its quotes, and the loop must read the value.
func (s *Scanner) Members() iter.Seq[string] {
	return func(yield func(string) bool) {
		for more := s.open('{', '}'); more; more = s.next('}') {
			name := s.name()
			if s.failed || !yield(name) {
				return
			}
		}
	}
}

func (s *Scanner) fail() {
	s.failed = true
	s.at = len(s.text)
}

func (s *Scanner) expect(c byte) {
	if s.Peek() != c {
		s.fail()
		return
	}
	s.at++
}

// open reads the bracket of an array or object, and reports whether an item follows.
func (s *Scanner) open(opening, closing byte) bool {
	s.expect(opening)
	s.depth++
	if s.depth > maxDepth {
		s.fail()
	}
	if s.Peek() == closing {
		return s.next(closing)
	}
	return !s.failed
}

// next reads the comma or the bracket after an item, and reports whether another item follows.
func (s *Scanner) next(closing byte) bool {
	if s.Peek() == ',' {
		s.at++
		return true
	}
	s.expect(closing)
	s.depth--
	return false
}

// name reads the name of a member, and its colon.
func (s *Scanner) name() string {
	if s.Peek() != '"' {
		s.fail()
		return ""
	}
	start := s.at
	s.skipString()
	name := s.text[start:s.at]
	s.expect(':')
	return name
}

// skipValue does not recurse, because 10 kB of brackets would grow the goroutine's stack to fifty times that size.
func (s *Scanner) skipValue() {
	closers := make([]byte, 0, 32) // the closing bracket of each open array or object
	for {
		var more bool
		switch c := s.Peek(); c {
		case '{', '[':
			closing := c + ']' - '[' // braces are as far apart in ASCII as brackets
			more = s.open(c, closing)
			if more {
				closers = append(closers, closing)
			}
		default:
			s.skipScalar(c)
		}
		for !more {
			if len(closers) == 0 {
				return
			}
			more = s.next(closers[len(closers)-1])
			if !more {
				closers = closers[:len(closers)-1]
			}
		}
		if closers[len(closers)-1] == '}' {
			s.skipToValue()
		}
	}
}

func (s *Scanner) skipScalar(first byte) {
	switch first {
	case '"':
		s.skipString()
	case 't':
		s.skipWord("true")
	case 'f':
		s.skipWord("false")
	case 'n':
		s.skipWord("null")
	default:
		s.skipNumber()
	}
}

// skipToValue reads the name of a member, and its colon. Before that it passes all members of the form
// "name":"text", without escapes and white space. Most members have that form, and this loop is faster for them.
func (s *Scanner) skipToValue() {
	text, at := s.text, s.at
	for at < len(text) && text[at] == '"' {
		nameEnd := plainEnd(text, at+1)
		if !hasPair(text, nameEnd, '"', ':') {
			break
		}
		value := nameEnd + 2
		if !hasPair(text, value-1, ':', '"') {
			s.at = value
			return
		}
		valueEnd := plainEnd(text, value+1)
		if !hasPair(text, valueEnd, '"', ',') {
			s.at = value
			return
		}
		at = valueEnd + 2
	}
	s.at = at
	s.name()
}

func hasPair(text string, at int, first, second byte) bool {
	return at+1 < len(text) && text[at] == first && text[at+1] == second
}

func (s *Scanner) skipWord(word string) {
	if !strings.HasPrefix(s.text[s.at:], word) {
		s.fail()
		return
	}
	s.at += len(word)
}

func (s *Scanner) skipNumber() {
	if s.isAt('-') {
		s.at++
	}
	if s.isAt('0') {
		s.at++
	} else {
		s.skipDigits()
	}
	if s.isAt('.') {
		s.at++
		s.skipDigits()
	}
	if s.isAt('e') || s.isAt('E') {
		s.at++
		if s.isAt('+') || s.isAt('-') {
			s.at++
		}
		s.skipDigits()
	}
}

func (s *Scanner) isAt(c byte) bool { return s.at < len(s.text) && s.text[s.at] == c }

// skipDigits reads one digit or more.
func (s *Scanner) skipDigits() {
	start := s.at
	for s.at < len(s.text) && '0' <= s.text[s.at] && s.text[s.at] <= '9' {
		s.at++
	}
	if s.at == start {
		s.fail()
	}
}

func (s *Scanner) skipString() {
	end, ok := stringEnd(s.text, s.at)
	if !ok {
		s.fail()
		return
	}
	s.at = end
}

// stringEnd returns the offset after the string whose opening quote is at start.
func stringEnd(text string, start int) (end int, ok bool) {
	for at := start + 1; ; {
		at = plainEnd(text, at)
		if at < len(text) && text[at] == '"' {
			return at + 1, true
		}
		n := escapeLength(text[at:])
		if n == 0 {
			return 0, false
		}
		at += n
	}
}

// plainEnd returns the offset of the next quote, backslash or control character, or the end of the text.
//
// It tests eight bytes at once, as "Bit Twiddling Hacks" (Anderson) does in hasless. The lowest marked
// byte is exact; higher ones can be marked by its borrow.
func plainEnd(text string, at int) int {
	const ones, highBits = 0x0101010101010101, 0x8080808080808080
	for ; at+8 <= len(text); at += 8 {
		b := text[at : at+8]
		word := uint64(b[0]) | uint64(b[1])<<8 | uint64(b[2])<<16 | uint64(b[3])<<24 |
			uint64(b[4])<<32 | uint64(b[5])<<40 | uint64(b[6])<<48 | uint64(b[7])<<56
		controls := word - ones*' '
		quotes := (word ^ ones*'"') - ones
		backslashes := (word ^ ones*'\\') - ones
		if marks := (controls | quotes | backslashes) &^ word & highBits; marks != 0 {
			return at + bits.TrailingZeros64(marks)/8
		}
	}
	for at < len(text) && text[at] >= ' ' && text[at] != '"' && text[at] != '\\' {
		at++
	}
	return at
}

// escapeLength returns the bytes of the escape at the beginning of text, or 0 if it has none.
func escapeLength(text string) int {
	switch {
	case len(text) < 2 || text[0] != '\\':
		return 0
	case strings.IndexByte(`"\/bfnrt`, text[1]) >= 0:
		return 2
	case text[1] == 'u' && len(text) >= 6 && strings.TrimLeft(text[2:6], "0123456789abcdefABCDEF") == "":
		return 6
	}
	return 0
}

func isSpace(c byte) bool { return c == ' ' || c == '\n' || c == '\t' || c == '\r' }

// withoutSpaces removes so many bytes of white space from between the tokens of a valid value.
func withoutSpaces(value string, spaces int) string {
	var out strings.Builder
	out.Grow(len(value) - spaces)
	for at := 0; at < len(value); {
		end := at + 1
		if value[at] == '"' {
			end, _ = stringEnd(value, at)
		}
		if !isSpace(value[at]) {
			out.WriteString(value[at:end])
		}
		at = end
	}
	return out.String()
}
