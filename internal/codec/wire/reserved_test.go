package wire

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
)

func TestHideRemovesReservedFieldsAndKeepsItsInput(t *testing.T) {
	a, b, hidden := evtlog.F("a", "1"), evtlog.F("evtlog", "2"), evtlog.F("evtlog_x", "3")
	for _, c := range []struct{ stored, want []evtlog.Field }{
		{[]evtlog.Field{a, b}, []evtlog.Field{a, b}},
		{[]evtlog.Field{a, hidden}, []evtlog.Field{a}},
		{[]evtlog.Field{hidden, a, hidden, b}, []evtlog.Field{a, b}},
		{[]evtlog.Field{hidden}, nil},
	} {
		input := slices.Clone(c.stored)
		got := HideReserved(input)
		if !slices.Equal(got, c.want) || !slices.Equal(input, c.stored) {
			t.Errorf("%v: got %v, and the input is now %v", c.stored, got, input)
		}
	}
}

// The value was computed with Python's hashlib, from docs/contributing/formats/wire.md.
func TestIdempotencyTagMatchesDocumentedFormat(t *testing.T) {
	tag := NewIdempotencyTag("ada", "cart-1", []evtlog.Record{{Fields: []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("data", "1")}}, {}})
	field := tag.Field()
	if field != evtlog.F("evtlog_once", "XtE-wa12i3rP1ps3CChNNyWL.PqgdfUj5TY5-9_nB") {
		t.Errorf("got %v", field)
	}
	if got, ok := ParseIdempotencyTag(evtlog.Record{Fields: []evtlog.Field{{}, field}}); got != tag || !ok {
		t.Errorf("it reads as %v, %v", got, ok)
	}
}

func TestIdempotencyTagFitsInLargestRecord(t *testing.T) {
	tag := NewIdempotencyTag("", "1", nil)
	fields := []evtlog.Field{{Value: string(make([]byte, evtlog.MaxRecordBytes))}, tag.Field()}
	if err := evtlog.CheckSize(fields); err != nil || evtlog.Size(fields[1:]) > MaxIdempotencyTagBytes {
		t.Errorf("the field has %d bytes: %v", evtlog.Size(fields[1:]), err)
	}
	if got, ok := ParseIdempotencyTag(evtlog.Record{Fields: fields}); got != tag || !ok {
		t.Errorf("it reads as %v, %v", got, ok)
	}
}
