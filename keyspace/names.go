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
	return fmt.Sprintf("keyspace: %s %s rejected: %s", e.Kind, quote(e.Value), e.Reason)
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
		return &NameError{Kind: kindQueue, Value: queue, Reason: fmt.Sprintf("%q at byte %d: braces are not allowed", queue[i], i)}
	}
	return checkPrintable(kindQueue, queue)
}

func checkPrintable(kind, name string) error {
	if err := checkLength(kind, name, maxName); err != nil {
		return err
	}
	if !utf8.ValidString(name) {
		return &NameError{Kind: kind, Value: name, Reason: "it is not valid UTF-8"}
	}
	for i, r := range name {
		if unicode.IsSpace(r) || !unicode.IsPrint(r) {
			return &NameError{Kind: kind, Value: name, Reason: fmt.Sprintf("%q at byte %d: spaces and unprintable characters are not allowed", r, i)}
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
			return &NameError{Kind: kind, Value: name, Reason: fmt.Sprintf("byte %d (%q): only A-Z a-z 0-9 . _ - are allowed", i, name[i:i+1])}
		}
	}
	return nil
}

func checkLength(kind, name string, longest int) error {
	if len(name) == 0 || len(name) > longest {
		return &NameError{Kind: kind, Value: name, Reason: fmt.Sprintf("it has %d bytes; 1 to %d are allowed", len(name), longest)}
	}
	return nil
}

func isAlphanumeric(c byte) bool {
	return c >= '0' && c <= '9' || c >= 'A' && c <= 'Z' || c >= 'a' && c <= 'z'
}

// Slots is the number of slots of a Redis Cluster.
const Slots = 16384

// Slot returns the cluster slot of a key: CRC16 (XMODEM: polynomial 0x1021,
// initial value 0) of its hash tag, modulo 16384. The hash tag is the text between
// the first '{' and the next '}', or the whole key if that text is empty. Source:
// Redis Cluster specification, "Hash tags".
func Slot(key string) uint16 {
	key = hashTag(key)
	var crc uint16
	for i := range len(key) {
		crc = crc<<8 ^ crcTable[byte(crc>>8)^key[i]]
	}
	return crc % Slots
}

func hashTag(key string) string {
	_, rest, _ := strings.Cut(key, "{")
	if tag, _, closed := strings.Cut(rest, "}"); closed && tag != "" {
		return tag
	}
	return key
}

var crcTable = func() (t [256]uint16) {
	for i := range t {
		crc := uint16(i) << 8
		for range 8 {
			if crc&0x8000 != 0 {
				crc = crc<<1 ^ 0x1021
			} else {
				crc <<= 1
			}
		}
		t[i] = crc
	}
	return t
}()
