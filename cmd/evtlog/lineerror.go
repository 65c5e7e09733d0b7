package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/evtlog/evtlog"
)

// lineError names the input line that was rejected. All lines before it were appended, and
// so were the lines in behind: they follow it, and were sent in the same batch.
type lineError struct {
	line   int
	err    error
	behind []int
}

func (e *lineError) Error() string {
	text := fmt.Sprintf("line %d: %v; the lines before it were appended", e.line, e.err)
	if len(e.behind) > 0 {
		text += ", and of those behind it " + lineRanges(e.behind)
	}
	var uncertain *evtlog.UncertainError
	if errors.As(e.err, &uncertain) {
		text += fmt.Sprintf("; see whether this one was with \"evtlog replay %s --from %s --to %s\"", uncertain.Stream, uncertain.ID, uncertain.ID)
	}
	return text
}

func (e *lineError) Unwrap() error { return e.err }

// lineRanges writes ascending line numbers as "4, 7-9".
func lineRanges(lines []int) string {
	var b strings.Builder
	for i := 0; i < len(lines); {
		last := i
		for last+1 < len(lines) && lines[last+1] == lines[last]+1 {
			last++
		}
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprint(&b, lines[i])
		if last > i {
			fmt.Fprintf(&b, "-%d", lines[last])
		}
		i = last + 1
	}
	return b.String()
}
