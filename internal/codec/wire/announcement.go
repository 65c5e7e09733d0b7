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

// The members that tie an announcement to a record of a stream.
const (
	// AnnouncementIDField is the member with the record's own id.
	AnnouncementIDField = "evt"
	// AnnouncementPrevField is the member with the id of the record before it.
	AnnouncementPrevField = "prev"
)

// AppendAnnouncement appends the payload to dst. It allocates only when dst has no room.
//
// The payload is valid JSON whatever the inputs hold. '"' and '\' are escaped,
// control characters are escaped, and each byte that is not UTF-8 becomes
// U+FFFD; this holds for the names of extras as well as for values. Everything
// else, '/', HTML and letters of any script, is written as it is. Extras may
// repeat a name, "event" and "job" included: all are written, and readers that
// take the first member of a name see the announcement's own.
//
// The members evt and prev come right after job, and both are written whenever
// there is an ID, so that an extra of the same name cannot pass for them. The job is not
// checked here; keyspace.JobKey is the gate in front of it.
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

// AppendFields appends a flat JSON object of strings with the fields in their order, duplicates
// included. Strings are written as in an announcement.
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

// appendEscaped appends the inside of a JSON string. Runs of bytes that need no
// change are copied in one piece.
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

// space is the white space of JSON.
const space = " \t\n\r"

var (
	eventName = regexp.MustCompile(`"event"[\s\v]*:[\s\v]*"([^"]+)"`)
	control   = regexp.MustCompile(`[\x00-\x1f]`)
)

// ScanEventName finds the name of an announcement, with its escapes. It does not parse, so it also works for
// payloads of other programs that are nested, or no JSON at all.
func ScanEventName(payload []byte) (name []byte, ok bool) {
	if match := eventName.FindSubmatch(payload); match != nil {
		return match[1], true
	}
	return nil, false
}

// DecodeAnnouncement decodes an announcement: one JSON object whose values are all strings, with a
// member event. If several members have the same name, the first one counts, and the
// others stay in Extra. payload is not kept.
//
// It also reads what other programs write although it is not JSON: control characters
// inside of strings stay as they are, and each byte that is not UTF-8 becomes U+FFFD.
//
// An evt member that is no EVT id is an ordinary extra, and so is prev without evt,
// since other programs may use these names as they like. A prev that is no EVT id
// beside an evt that is one is rejected: it would hide a gap.
//
// With an error, the announcement has only the Event that [ScanEventName] finds.
func DecodeAnnouncement(payload []byte) (evtlog.Announcement, error) {
	a, err := announcement(members(string(payload)))
	if err != nil {
		name := scanEvent(payload)
		return evtlog.Announcement{Event: name}, fmt.Errorf("feed: the payload of event %.64q is not an announcement: %w; correct the program that has published it", name, err)
	}
	return a, nil
}

// scanEvent returns the name that Scan finds, or "". It resolves the escapes if they are valid.
func scanEvent(payload []byte) string {
	scanned, _ := ScanEventName(payload)
	if name, ok := unquote(`"` + string(scanned) + `"`); ok {
		return name
	}
	return string(scanned)
}

func announcement(rest []evtlog.Field) (a evtlog.Announcement, err error) {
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
		return a, errors.New("it must be a flat JSON object of strings, with a member event")
	}
	a.Job, _ = take("job")
	text, _ := evtlog.Record{Fields: rest}.Get(AnnouncementIDField)
	if id, err := evtid.Parse(text); err == nil {
		a.ID = id
		take(AnnouncementIDField)
		prev, _ := take(AnnouncementPrevField)
		if err := a.Prev.UnmarshalText([]byte(prev)); err != nil {
			return a, fmt.Errorf("member prev: %w", err)
		}
	}
	if len(rest) > 0 {
		a.Extra = rest
	}
	return a, nil
}

// members returns the members of a flat object of strings in their order, or nil for any other text.
func members(s string) []evtlog.Field {
	fields := make([]evtlog.Field, 0, 8)
	for before := "{"; ; before = "," {
		name, rest, nameOK := cutString(s, before)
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

// cutString reads the delimiter before, and the JSON string that follows it.
func cutString(s, before string) (value, rest string, ok bool) {
	s, ok = strings.CutPrefix(strings.TrimLeft(s, space), before)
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
