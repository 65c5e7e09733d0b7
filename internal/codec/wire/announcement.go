package wire

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// These JSON members link an announcement (a Pub/Sub message) to the record that was appended with
// it.
const (
	// AnnouncementIDField contains the record's ID.
	AnnouncementIDField = "evt"
	// AnnouncementPrevField contains the ID of the preceding record in the stream.
	AnnouncementPrevField = "prev"
)

// AppendAnnouncement appends the JSON encoding of a to dst. It allocates only if dst lacks the
// capacity.
//
// The result is valid JSON for any input. In names and values, quotes, backslashes and control
// characters are escaped, invalid UTF-8 bytes become U+FFFD, and everything else is copied
// unchanged.
//
// Extra fields may reuse any name. Readers take the first member with a given name, so the standard
// members are written first. For the same reason, prev is written whenever a.ID is set, even if
// a.Prev is zero. The caller must validate a.Job.
func AppendAnnouncement(dst []byte, a evtlog.Announcement) []byte {
	dst = append(dst, `{"event":"`...)
	dst = appendEscaped(dst, a.Event)
	dst = append(dst, `","job":"`...)
	dst = appendEscaped(dst, a.Job)
	if !a.ID.IsZero() {
		dst = append(dst, `","`+AnnouncementIDField+`":"`...)
		dst = a.ID.AppendTo(dst)
		dst = append(dst, `","`+AnnouncementPrevField+`":"`...)
		dst = a.Prev.AppendTo(dst)
	}
	for _, f := range a.Extra {
		dst = append(dst, `","`...)
		dst = appendEscaped(dst, f.Name)
		dst = append(dst, `":"`...)
		dst = appendEscaped(dst, f.Value)
	}
	return append(dst, '"', '}')
}

// AppendFields appends fields to dst as a flat JSON object, preserving their order and any
// duplicate names. Strings are escaped as in [AppendAnnouncement].
func AppendFields(dst []byte, fields []evtlog.Field) []byte {
	dst = append(dst, '{')
	for i, f := range fields {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = appendEscaped(append(dst, '"'), f.Name)
		dst = appendEscaped(append(dst, `":"`...), f.Value)
		dst = append(dst, '"')
	}
	return append(dst, '}')
}

// appendEscaped appends s as the contents of a JSON string, without the surrounding quotes.
func appendEscaped(dst []byte, s string) []byte {
	start := 0
	for i := 0; i < len(s); {
		c := s[i]
		if c >= utf8.RuneSelf {
			r, size := utf8.DecodeRuneInString(s[i:])
			if r == utf8.RuneError && size == 1 {
				dst = append(dst, s[start:i]...)
				dst = append(dst, "\uFFFD"...)
				start = i + 1
			}
			i += size
			continue
		}
		if c < ' ' || c == '"' || c == '\\' {
			dst = append(dst, s[start:i]...)
			dst = appendEscape(dst, c)
			start = i + 1
		}
		i++
	}
	return append(dst, s[start:]...)
}

func appendEscape(dst []byte, c byte) []byte {
	const hex = "0123456789abcdef"
	switch c {
	case '"', '\\':
		return append(dst, '\\', c)
	case '\b':
		return append(dst, `\b`...)
	case '\f':
		return append(dst, `\f`...)
	case '\n':
		return append(dst, `\n`...)
	case '\r':
		return append(dst, `\r`...)
	case '\t':
		return append(dst, `\t`...)
	}
	return append(dst, '\\', 'u', '0', '0', hex[c>>4], hex[c&0xF])
}

// space contains the characters that JSON treats as white space.
const space = " \t\n\r"

var (
	eventName = regexp.MustCompile(`"event"[\s\v]*:[\s\v]*"([^"]+)"`)
	control   = regexp.MustCompile(`[\x00-\x1f]`)
)

// ScanEventName returns the value of the first "event" member in payload, without unescaping it. It
// uses a pattern match, so it also works on nested or malformed payloads from other programs.
func ScanEventName(payload []byte) (name []byte, ok bool) {
	if match := eventName.FindSubmatch(payload); match != nil {
		return match[1], true
	}
	return nil, false
}

// DecodeAnnouncement decodes a flat JSON object with string values, which must have an event
// member. If a standard name occurs more than once, the first value is used and the others go into
// Extra. The result does not reference payload.
//
// For compatibility with other programs, strings may contain unescaped control characters, and
// invalid UTF-8 bytes become U+FFFD. Other programs may also use the names evt and prev for their
// own purposes, so both are treated as extra fields unless evt is a valid record ID. An invalid
// prev next to a valid evt is an error, because ignoring it could hide missed records.
//
// On error, the result contains only the Event that [ScanEventName] finds.
func DecodeAnnouncement(payload []byte) (evtlog.Announcement, error) {
	a, err := announcementFromFields(parseFlatObject(string(payload)))
	if err != nil {
		name := scanEvent(payload)
		return evtlog.Announcement{Event: name}, fmt.Errorf("invalid announcement for event %.64q: %w; fix the program that published it", name, err)
	}
	return a, nil
}

// scanEvent returns the name that ScanEventName finds, unescaped if possible, or "" if there is
// none.
func scanEvent(payload []byte) string {
	scanned, _ := ScanEventName(payload)
	if name, ok := unquote(`"` + string(scanned) + `"`); ok {
		return name
	}
	return string(scanned)
}

func announcementFromFields(rest []evtlog.Field) (a evtlog.Announcement, err error) {
	take := func(name string) (value string, ok bool) {
		i := slices.IndexFunc(rest, func(f evtlog.Field) bool { return f.Name == name })
		if i >= 0 {
			value = rest[i].Value
			rest = slices.Delete(rest, i, i+1)
		}
		return value, i >= 0
	}
	var ok bool
	a.Event, ok = take("event")
	if !ok {
		return a, errors.New("must be a flat JSON object of strings with an event property")
	}
	a.Job, _ = take("job")
	text, _ := evtlog.Record{Fields: rest}.Get(AnnouncementIDField)
	if id, err := evtid.Parse(text); err == nil {
		a.ID = id
		take(AnnouncementIDField)
		prev, _ := take(AnnouncementPrevField)
		if err := a.Prev.UnmarshalText([]byte(prev)); err != nil {
			return a, fmt.Errorf("property prev: %w", err)
		}
	}
	if len(rest) > 0 {
		a.Extra = rest
	}
	return a, nil
}

// parseFlatObject returns the members of a JSON object with string values, in order. It returns nil
// for any other input.
func parseFlatObject(s string) []evtlog.Field {
	fields := make([]evtlog.Field, 0, 8)
	for delimiter := "{"; ; delimiter = "," {
		name, rest, nameOK := cutString(s, delimiter)
		value, rest, valueOK := cutString(rest, ":")
		if !nameOK || !valueOK {
			return nil
		}
		fields = append(fields, evtlog.F(name, value))
		s = strings.Trim(rest, space)
		if s == "}" {
			return fields
		}
	}
}

// cutString consumes the delimiter and the JSON string that follows it, and returns the decoded
// string.
func cutString(s, delimiter string) (value, rest string, ok bool) {
	s, ok = strings.CutPrefix(strings.TrimLeft(s, space), delimiter)
	s = strings.TrimLeft(s, space)
	if !ok || !strings.HasPrefix(s, `"`) {
		return "", "", false
	}
	for i := 1; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
			if i < len(s) && s[i] < ' ' {
				return "", "", false
			}
		case '"':
			value, ok = unquote(s[:i+1])
			return value, s[i+1:], ok
		}
	}
	return "", "", false
}

func unquote(quoted string) (string, bool) {
	if !strings.Contains(quoted, `\`) && utf8.ValidString(quoted) {
		return quoted[1 : len(quoted)-1], true
	}
	var value string
	quoted = control.ReplaceAllStringFunc(quoted, func(c string) string { return string(appendEscape(nil, c[0])) })
	err := json.Unmarshal([]byte(quoted), &value)
	return value, err == nil
}
