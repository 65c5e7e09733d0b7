package segment

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
)

const (
	// noQueue is the folder of the streams whose names have no slash.
	noQueue = "-/"
	// A name that has reached longName bytes is continued in a folder below, because file systems
	// allow 255.
	longName, continued = 240, "~/"
)

// Folder returns the folder of a stream's segments, "queue/name/". No other stream's lies in it.
func Folder(stream evtlog.StreamName) string {
	name := string(stream)
	if slash := strings.LastIndexByte(name, '/'); slash >= 0 {
		return escape(name[:slash]) + "/" + escape(name[slash+1:]) + "/"
	}
	return noQueue + escape(name) + "/"
}

// escape writes a byte as ~ and two hex digits unless it means the same in a URL, in a pattern of
// SQL and in a file system that ignores case. It cuts a long result into several folders.
func escape(s string) string {
	var out []byte
	start := 0 // of the last folder
	for _, c := range []byte(s) {
		if len(out)-start >= longName {
			out = append(out, continued...)
			start = len(out)
		}
		if 'a' <= c && c <= 'z' || '0' <= c && c <= '9' || len(out) > start && (c == '.' || c == '_' || c == '-') {
			out = append(out, c)
		} else {
			out = fmt.Appendf(out, "~%02x", c)
		}
	}
	return string(out)
}

// Name returns the name of the segment that begins after prev. It inverts the id, so the first
// name after Name(stream, id) in a listing is that of the segment with id.
func Name(stream evtlog.StreamName, prev evtid.ID) string {
	return fmt.Sprintf("%s%016x.parquet", Folder(stream), ^block.Word(prev))
}

// ParseName is the inverse of [Name]. ok is false for any other name.
func ParseName(name string) (stream evtlog.StreamName, prev evtid.ID, ok bool) {
	slash := strings.LastIndexByte(name, '/')
	word, _ := strconv.ParseUint(strings.TrimSuffix(name[slash+1:], ".parquet"), 16, 64)
	prev, _ = block.ID(^word)
	folder := strings.ReplaceAll(strings.TrimPrefix(name[:max(slash, 0)], noQueue), continued, "")
	text, _ := url.PathUnescape(strings.ReplaceAll(folder, "~", "%"))
	stream = evtlog.StreamName(text)
	return stream, prev, Name(stream, prev) == name
}
