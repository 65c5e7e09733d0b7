package keyspace

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxName is the longest queue, stream, group or member name in bytes.
const maxName = 128

// These are the values of NameError.Kind.
const (
	kindQueue  = "queue name"
	kindStream = "stream name"
	kindGroup  = "group name"
	kindMember = "consumer name"
)

// NameError is returned for an invalid name of a queue, stream, group or consumer. Choose another
// name.
type NameError struct {
	// Kind is "queue name", "stream name", "group name" or "consumer name".
	Kind string
	// Value is the rejected name.
	Value string
	// Reason is the rule it breaks.
	Reason string
}

// Error implements error.
func (e *NameError) Error() string {
	return fmt.Sprintf("invalid %s %s: %s", e.Kind, quote(e.Value), e.Reason)
}

// quote quotes a rejected name for a message, and shortens it: it may have any length.
func quote(s string) string {
	const most = 2 * maxName
	if len(s) <= most {
		return fmt.Sprintf("%q", s)
	}
	return fmt.Sprintf("%q… (%d bytes)", s[:most], len(s))
}

// CheckQueue returns a [*NameError] unless queue, the namespace part of a stream's name, consists
// of 1 to 128 bytes of printable UTF-8 without spaces or braces.
func CheckQueue(queue string) error {
	if i := strings.IndexAny(queue, "{}"); i >= 0 {
		return &NameError{Kind: kindQueue, Value: queue, Reason: fmt.Sprintf("must not contain braces (found %q at byte %d)", queue[i], i)}
	}
	return checkPrintable(kindQueue, queue)
}

func checkPrintable(kind, name string) error {
	if err := checkLength(kind, name, maxName); err != nil {
		return err
	}
	if !utf8.ValidString(name) {
		return &NameError{Kind: kind, Value: name, Reason: "must be valid UTF-8"}
	}
	for i, r := range name {
		if unicode.IsSpace(r) || !unicode.IsPrint(r) {
			return &NameError{Kind: kind, Value: name, Reason: fmt.Sprintf("must not contain spaces or unprintable characters (found %q at byte %d)", r, i)}
		}
	}
	return nil
}

// CheckGroup returns a [*NameError] unless the name of a consumer group consists of 1 to 128 ASCII
// letters, digits, dots, underscores and hyphens.
func CheckGroup(group string) error { return checkSimple(kindGroup, group, maxName) }

// CheckMember validates the name of a consumer, by the same rule as [CheckGroup].
func CheckMember(member string) error { return checkSimple(kindMember, member, maxName) }

func checkSimple(kind, name string, longest int) error {
	if err := checkLength(kind, name, longest); err != nil {
		return err
	}
	for i := range len(name) {
		c := name[i]
		if !isAlphanumeric(c) && c != '.' && c != '_' && c != '-' {
			return &NameError{Kind: kind, Value: name, Reason: fmt.Sprintf("must contain only A-Z a-z 0-9 . _ - (found %q at byte %d)", name[i:i+1], i)}
		}
	}
	return nil
}

func checkLength(kind, name string, longest int) error {
	if len(name) == 0 || len(name) > longest {
		return &NameError{Kind: kind, Value: name, Reason: fmt.Sprintf("must be 1 to %d bytes long, not %d", longest, len(name))}
	}
	return nil
}

func isAlphanumeric(c byte) bool {
	return c >= '0' && c <= '9' || c >= 'A' && c <= 'Z' || c >= 'a' && c <= 'z'
}
