package feed

import (
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// string reads one JSON string. The result is a part of the input, or a copy if
// something had to be changed.
func (p *parser) string() (string, *DecodeError) {
	if err := p.expect('"'); err != nil {
		return "", err
	}
	start := p.i
	var unescaped []byte
	for {
		if err := p.skipPlain(); err != nil {
			return "", err
		}
		plain := p.s[start:p.i]
		if p.s[p.i] == '"' {
			p.i++
			if unescaped != nil {
				plain = string(append(unescaped, plain...))
			}
			if !utf8.ValidString(plain) {
				plain = string([]rune(plain)) // U+FFFD for each byte
			}
			return plain, nil
		}
		r, err := p.escape()
		if err != nil {
			return "", err
		}
		unescaped = utf8.AppendRune(append(unescaped, plain...), r)
		start = p.i
	}
}

// skipPlain moves to the next quote or backslash.
func (p *parser) skipPlain() *DecodeError {
	n := strings.IndexAny(p.s[p.i:], `"\`)
	if n < 0 {
		return fail(len(p.s), "the string is not closed")
	}
	p.i += n
	return nil
}

// escape reads one escape sequence.
func (p *parser) escape() (rune, *DecodeError) {
	at := p.i
	p.i++ // the backslash
	if p.i >= len(p.s) {
		return 0, fail(at, "the string is not closed")
	}
	c := p.s[p.i]
	p.i++
	switch c {
	case '"', '\\', '/':
		return rune(c), nil
	case 'b':
		return '\b', nil
	case 'f':
		return '\f', nil
	case 'n':
		return '\n', nil
	case 'r':
		return '\r', nil
	case 't':
		return '\t', nil
	case 'u':
		return p.unicodeEscape(at)
	}
	return 0, fail(at, "no such escape: "+strconv.QuoteToASCII(p.s[at:p.i]))
}

// unicodeEscape reads the digits of \uXXXX, and the second half if the first is a
// surrogate. A surrogate alone is no character and is refused.
func (p *parser) unicodeEscape(at int) (rune, *DecodeError) {
	r, ok := p.hex4()
	if !ok {
		return 0, fail(at, `\u needs four hexadecimal digits`)
	}
	if !utf16.IsSurrogate(r) {
		return r, nil
	}
	if strings.HasPrefix(p.s[p.i:], `\u`) {
		p.i += 2
		if low, ok := p.hex4(); ok {
			if r = utf16.DecodeRune(r, low); r != utf8.RuneError {
				return r, nil
			}
		}
	}
	return 0, fail(at, "half of a surrogate pair")
}

func (p *parser) hex4() (rune, bool) {
	if len(p.s)-p.i < 4 {
		return 0, false
	}
	digits := p.s[p.i : p.i+4]
	v, err := strconv.ParseUint(digits, 16, 16)
	if err != nil {
		return 0, false
	}
	p.i += 4
	return rune(v), true
}
