// Package jsonscan validates, compacts and splits JSON in a single pass.
//
// It accepts the same input as encoding/json, which needs several slower passes for the same work.
// Like encoding/json, it does not validate UTF-8. encoding/json/jsontext can replace this package
// once the minimum supported Go version includes it.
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

// Scanner reads one JSON value, either whole or piece by piece. After a syntax error, all methods
// return zero values. Results are valid only if [Scanner.Done] returns true at the end.
type Scanner struct {
	text  string
	pos   int
	depth int
	// spaces is the number of white space bytes skipped so far.
	spaces int
	failed bool
}

// New returns a scanner at the beginning of text.
func New(text string) *Scanner { return &Scanner{text: text} }

// Done reports whether the scanner has read valid JSON up to the end of the text.
func (s *Scanner) Done() bool {
	s.Peek()
	return !s.failed && s.pos == len(s.text)
}

// Peek returns the first byte of the next value, or 0 at the end of the text.
func (s *Scanner) Peek() byte {
	for ; s.pos < len(s.text); s.pos++ {
		if c := s.text[s.pos]; c > ' ' || !isSpace(c) {
			return c
		}
		s.spaces++
	}
	return 0
}

// Value reads the next value and returns it in compact form. If the value is already compact, the
// result is a substring of the input.
func (s *Scanner) Value() string {
	s.Peek()
	start, spaces := s.pos, s.spaces
	s.skipValue()
	switch {
	case s.failed:
		return ""
	case s.spaces == spaces:
		return s.text[start:s.pos]
	}
	return withoutSpaces(s.text[start:s.pos], s.spaces-spaces)
}

// Elements iterates over an array, yielding the index of each element. The loop body must consume
// the element, for example with Value.
func (s *Scanner) Elements() iter.Seq[int] {
	return func(yield func(int) bool) {
		more := s.open('[', ']')
		for i := 0; more && yield(i); i++ {
			more = s.next(']')
		}
	}
}

// Members iterates over an object, yielding each name with its quotes. The loop body must consume
// the member's value.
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
	s.pos = len(s.text)
}

func (s *Scanner) expect(c byte) {
	if s.Peek() != c {
		s.fail()
		return
	}
	s.pos++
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
		s.pos++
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
	start := s.pos
	s.skipString()
	name := s.text[start:s.pos]
	s.expect(':')
	return name
}

// skipValue consumes one value. It avoids recursion, because 10 kB of nested brackets would grow
// the goroutine's stack to fifty times that size.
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

// skipToValue advances to the next member value that needs the general scanner. As a fast path, it
// skips whole members of the common form "name":"text", which contain no escapes or white space.
func (s *Scanner) skipToValue() {
	text, pos := s.text, s.pos
	for pos < len(text) && text[pos] == '"' {
		nameEnd := plainEnd(text, pos+1)
		if !hasPair(text, nameEnd, '"', ':') {
			break
		}
		value := nameEnd + 2
		if !hasPair(text, value-1, ':', '"') {
			s.pos = value
			return
		}
		valueEnd := plainEnd(text, value+1)
		if !hasPair(text, valueEnd, '"', ',') {
			s.pos = value
			return
		}
		pos = valueEnd + 2
	}
	s.pos = pos
	s.name()
}

func hasPair(text string, pos int, first, second byte) bool {
	return pos+1 < len(text) && text[pos] == first && text[pos+1] == second
}

func (s *Scanner) skipWord(word string) {
	if !strings.HasPrefix(s.text[s.pos:], word) {
		s.fail()
		return
	}
	s.pos += len(word)
}

func (s *Scanner) skipNumber() {
	if s.isAt('-') {
		s.pos++
	}
	if s.isAt('0') {
		s.pos++
	} else {
		s.skipDigits()
	}
	if s.isAt('.') {
		s.pos++
		s.skipDigits()
	}
	if s.isAt('e') || s.isAt('E') {
		s.pos++
		if s.isAt('+') || s.isAt('-') {
			s.pos++
		}
		s.skipDigits()
	}
}

func (s *Scanner) isAt(c byte) bool { return s.pos < len(s.text) && s.text[s.pos] == c }

// skipDigits reads one digit or more.
func (s *Scanner) skipDigits() {
	start := s.pos
	for s.pos < len(s.text) && '0' <= s.text[s.pos] && s.text[s.pos] <= '9' {
		s.pos++
	}
	if s.pos == start {
		s.fail()
	}
}

func (s *Scanner) skipString() {
	end, ok := stringEnd(s.text, s.pos)
	if !ok {
		s.fail()
		return
	}
	s.pos = end
}

// stringEnd returns the offset after the string whose opening quote is at start.
func stringEnd(text string, start int) (end int, ok bool) {
	for pos := start + 1; ; {
		pos = plainEnd(text, pos)
		if pos < len(text) && text[pos] == '"' {
			return pos + 1, true
		}
		n := escapeLength(text[pos:])
		if n == 0 {
			return 0, false
		}
		pos += n
	}
}

// plainEnd returns the offset of the next quote, backslash or control character, or len(text) if
// there is none.
//
// It tests eight bytes at a time with the "hasless" technique from Sean Anderson's Bit Twiddling
// Hacks. A borrow can cause false matches in higher bytes, but the lowest match is always correct.
func plainEnd(text string, pos int) int {
	const ones, highBits = 0x0101010101010101, 0x8080808080808080
	for ; pos+8 <= len(text); pos += 8 {
		b := text[pos : pos+8]
		word := uint64(b[0]) | uint64(b[1])<<8 | uint64(b[2])<<16 | uint64(b[3])<<24 |
			uint64(b[4])<<32 | uint64(b[5])<<40 | uint64(b[6])<<48 | uint64(b[7])<<56
		controls := word - ones*' '
		quotes := (word ^ ones*'"') - ones
		backslashes := (word ^ ones*'\\') - ones
		if marks := (controls | quotes | backslashes) &^ word & highBits; marks != 0 {
			return pos + bits.TrailingZeros64(marks)/8
		}
	}
	for pos < len(text) && text[pos] >= ' ' && text[pos] != '"' && text[pos] != '\\' {
		pos++
	}
	return pos
}

// escapeLength returns the length of the escape sequence at the start of text, or 0 if there is no
// valid one.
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

// withoutSpaces removes the white space between the tokens of a valid JSON value. spaces is the
// number of bytes that will be removed.
func withoutSpaces(value string, spaces int) string {
	var out strings.Builder
	out.Grow(len(value) - spaces)
	for pos := 0; pos < len(value); {
		end := pos + 1
		if value[pos] == '"' {
			end, _ = stringEnd(value, pos)
		}
		if !isSpace(value[pos]) {
			out.WriteString(value[pos:end])
		}
		pos = end
	}
	return out.String()
}
