package segment

import (
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
)

const (
	// noQueue is the folder of the streams whose names have no slash.
	noQueue = "-/"
	// File systems limit a name to 255 bytes. A folder name that reaches maxFolderBytes therefore
	// ends with continuationMark, and continues in a subfolder.
	maxFolderBytes, continuationMark = 240, "~/"
)

// Folder returns the folder that holds a stream's segments, in the form "queue/name/". It never
// contains the folder of another stream.
func Folder(stream evtlog.StreamName) string {
	name := string(stream)
	if slash := strings.LastIndexByte(name, '/'); slash >= 0 {
		return escape(name[:slash]) + "/" + escape(name[slash+1:]) + "/"
	}
	return noQueue + escape(name) + "/"
}

// deviceName matches the names that Windows reserves for devices, with or without an extension.
var deviceName = regexp.MustCompile(`^(con|prn|aux|nul|com[0-9]|lpt[0-9])(\.|$)`)

// escape makes s safe for URLs, SQL glob patterns and the file systems of all platforms, by replacing
// each unsafe byte with ~ and two hex digits. It splits a long result into nested folders.
func escape(s string) string {
	var out []byte
	start := 0 // offset of the current folder name in out
	for i, c := range []byte(s) {
		if len(out)-start >= maxFolderBytes {
			out = append(out, continuationMark...)
			start = len(out)
		}
		if beginsSafely(s[i:], len(out) == start) {
			out = append(out, c)
		} else {
			out = fmt.Appendf(out, "~%02x", c)
		}
	}
	return string(out)
}

// beginsSafely reports whether the first byte of rest, the remainder of a name, needs no escaping.
func beginsSafely(rest string, startsFolder bool) bool {
	c := rest[0]
	alphanumeric := 'a' <= c && c <= 'z' || '0' <= c && c <= '9'
	switch {
	case startsFolder:
		return alphanumeric && !deviceName.MatchString(rest)
	case rest == ".": // Windows drops a final dot
		return false
	}
	return alphanumeric || c == '.' || c == '_' || c == '-'
}

// Name returns the object name of the segment that starts after the ID prev. The ID's bits are
// inverted, so that listings return the newest segment first. The segment that contains an ID is
// then simply the first object listed after Name(stream, id).
func Name(stream evtlog.StreamName, prev evtid.ID) string {
	return fmt.Sprintf("%s%016x.parquet", Folder(stream), ^block.Word(prev))
}

// ParseName is the inverse of [Name]. ok is false for any other name.
func ParseName(name string) (stream evtlog.StreamName, prev evtid.ID, ok bool) {
	slash := strings.LastIndexByte(name, '/')
	word, _ := strconv.ParseUint(strings.TrimSuffix(name[slash+1:], ".parquet"), 16, 64)
	prev, _ = block.ID(^word)
	folder := strings.ReplaceAll(strings.TrimPrefix(name[:max(slash, 0)], noQueue), continuationMark, "")
	text, _ := url.PathUnescape(strings.ReplaceAll(folder, "~", "%"))
	stream = evtlog.StreamName(text)
	return stream, prev, Name(stream, prev) == name
}
