package memredis

import (
	"strconv"
	"strings"
)

// encodedList is a list of strings in RESP. A stream entry in this form is one object without pointers, which the
// garbage collector need not scan, and a reply copies it as it is.
type encodedList string

func encodeList(words []string) encodedList {
	var header [24]byte
	size := len(appendNumber(header[:0], '*', int64(len(words))))
	for _, word := range words {
		size += len(appendNumber(header[:0], '$', int64(len(word)))) + len(word) + len("\r\n")
	}
	var list strings.Builder
	list.Grow(size)
	list.Write(appendNumber(header[:0], '*', int64(len(words))))
	for _, word := range words {
		list.Write(appendNumber(header[:0], '$', int64(len(word))))
		list.WriteString(word)
		list.WriteString("\r\n")
	}
	return encodedList(list.String())
}

// words decodes the list. Short words are copied, because a script that stores a record's key would otherwise keep the
// whole record in memory.
func (l encodedList) words() []string {
	const maxCopied = 256
	count, rest := cutLength(string(l))
	words := make([]string, count)
	for i := range words {
		size, text := cutLength(rest)
		words[i] = text[:size]
		if size <= maxCopied {
			words[i] = strings.Clone(words[i])
		}
		rest = text[size+len("\r\n"):]
	}
	return words
}

// cutLength removes the header of a list or a string from text, and returns the length in that header.
func cutLength(text string) (length int, rest string) {
	digits, rest, _ := strings.Cut(text[1:], "\r\n")
	length, _ = strconv.Atoi(digits)
	return length, rest
}
