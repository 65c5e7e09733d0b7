package main

import (
	"io"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

func TestLineErrorListsAppendedLines(t *testing.T) {
	id, err := evtid.Make(evtid.EpochMillis+1, 5, 6)
	if err != nil {
		t.Fatal(err)
	}
	batch := []inputLine{{number: 4}, {number: 6}, {number: 7}, {number: 8}, {number: 9}}
	open := &evtlog.UncertainError{Stream: "q/s", ID: id, Err: io.EOF}
	receipts := []evtlog.Receipt{{ID: id}, {ID: id, Err: open}, {ID: id}, {ID: id}, {ID: id}}
	e := &lineError{line: 3, err: open, appendedAfter: appendedLines(batch, receipts)}
	for _, want := range []string{"line 3: ", " (all earlier lines were appended, and so were these later lines: 4, 7-9); ", "evtlog replay q/s --from " + id.String() + `" before you retry`, "later lines may have been appended"} {
		if !strings.Contains(e.Error(), want) {
			t.Errorf("%q does not say %q", e.Error(), want)
		}
	}
	if got, want := (&lineError{line: 3, err: io.EOF}).Error(), "line 3: EOF (all earlier lines were appended)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
