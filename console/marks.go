package console

import (
	"iter"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/notice"
)

// Mark is a moment on the time axis with a word: a restart, an election, or a
// moment that the program sends on [Options.Marks].
type Mark struct {
	// Stream is the stream whose axis gets the mark; "" is all of them.
	Stream evtlog.StreamName
	// Text is a few words, such as "notify-1 restarted".
	Text string
	// Bad draws it as trouble.
	Bad bool
}

// mark is a Mark as the page gets it.
type mark struct {
	At   int64  `json:"t"`
	Kind string `json:"kind"`
	Text string `json:"text"`
}

// keptMarks bounds the marks of one stream.
const keptMarks = 200

func (m Mark) at(t time.Time) mark {
	kind := ""
	if m.Bad {
		kind = "bad"
	}
	return mark{At: t.UnixMilli(), Kind: kind, Text: m.Text}
}

// markOf returns the mark of a notice, and false if it gets none.
func markOf(e notice.Notice, streams iter.Seq[evtlog.StreamName]) (Mark, bool) {
	switch e := e.(type) {
	case notice.Restarted:
		stream, who := place(e.Component, streams)
		return Mark{stream, who + " restarted", true}, true
	case notice.StateChanged:
		stream, who := place(e.Component, streams)
		return Mark{stream, who + " gave up", true}, e.State == notice.Failed
	case notice.SecondWriter:
		return Mark{e.Stream, "second writer", true}, true
	case notice.Lost:
		if e.Uncertain {
			return Mark{e.Stream, "records may be lost", true}, true
		}
		return Mark{e.Stream, "records lost", true}, true
	case notice.GroupStartedAtEnd:
		return Mark{e.Stream, e.Group + " started at the end", false}, true
	case notice.GroupRecreated:
		return Mark{e.Stream, e.Group + " made again", true}, true
	case notice.GroupRestored:
		return Mark{e.Stream, e.Group + " restored", false}, true
	case notice.DeadLettered:
		return Mark{e.Stream, e.Group + ": dead letter", false}, true
	case notice.ServerWarning:
		return Mark{"", "warning about Redis", true}, !e.Cleared
	}
	return Mark{}, false
}

// place finds the stream in the path of a component, such as
// "stream/cm/feed/group/notify/notify-1", and returns the last name of the path.
func place(component string, streams iter.Seq[evtlog.StreamName]) (stream evtlog.StreamName, who string) {
	for s := range streams {
		if strings.HasPrefix(component+"/", "stream/"+string(s)+"/") && len(s) > len(stream) {
			stream = s
		}
	}
	return stream, component[strings.LastIndexByte(component, '/')+1:]
}
