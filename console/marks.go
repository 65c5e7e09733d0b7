package console

import (
	"iter"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/notice"
)

// Mark is an annotation on the console's timeline, such as a deployment. Send marks on
// [Options.Marks].
type Mark struct {
	// Stream is the stream to annotate. If it is empty, all streams are annotated.
	Stream evtlog.StreamName
	// Text is a short label, such as "deployed v1.4".
	Text string
	// Bad highlights the mark as a problem.
	Bad bool
}

// mark is the JSON form of a Mark.
type mark struct {
	At   int64  `json:"t"`
	Kind string `json:"kind"`
	Text string `json:"text"`
}

// maxMarks bounds the marks of one stream.
const maxMarks = 200

func (m Mark) at(t time.Time) mark {
	kind := ""
	if m.Bad {
		kind = "bad"
	}
	return mark{At: t.UnixMilli(), Kind: kind, Text: m.Text}
}

// markOf converts a runtime notice to a mark, and reports whether the notice should be shown.
func markOf(e notice.Notice, streams iter.Seq[evtlog.StreamName]) (Mark, bool) {
	switch e := e.(type) {
	case notice.Restarted:
		stream, who := parseComponentPath(e.Component, streams)
		return Mark{stream, who + " restarted", true}, true
	case notice.StateChanged:
		stream, who := parseComponentPath(e.Component, streams)
		return Mark{stream, who + " failed", true}, e.State == notice.Failed
	case notice.SecondWriter:
		return Mark{e.Stream, "second writer", true}, true
	case notice.Lost:
		if e.Uncertain {
			return Mark{e.Stream, "records may be lost", true}, true
		}
		return Mark{e.Stream, "records lost", true}, true
	case notice.Recovered:
		if e.Diverged {
			return Mark{e.Stream, "restored from the archive", true}, true
		}
		return Mark{e.Stream, "recovered", false}, true
	case notice.GroupStartedAtEnd:
		return Mark{e.Stream, e.Group + " started at the end", false}, true
	case notice.GroupRecreated:
		return Mark{e.Stream, e.Group + " recreated", true}, true
	case notice.GroupRestored:
		return Mark{e.Stream, e.Group + " restored", false}, true
	case notice.DeadLettered:
		return Mark{e.Stream, e.Group + ": dead letter", false}, true
	case notice.ServerWarning:
		return Mark{"", "Redis warning", true}, !e.Cleared
	}
	return Mark{}, false
}

// parseComponentPath returns the stream and the last element of a component path such as
// "stream/cm/feed/group/notify/notify-1".
func parseComponentPath(component string, streams iter.Seq[evtlog.StreamName]) (stream evtlog.StreamName, who string) {
	for s := range streams {
		if strings.HasPrefix(component+"/", "stream/"+string(s)+"/") && len(s) > len(stream) {
			stream = s
		}
	}
	return stream, component[strings.LastIndexByte(component, '/')+1:]
}
