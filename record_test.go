package evtlog_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

func id(t testing.TB, s string) evtid.ID {
	t.Helper()
	v, err := evtid.Parse(s)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestCheckFields(t *testing.T) {
	big := strings.Repeat("x", evtlog.MaxRecordBytes)
	for _, tc := range []struct {
		name   string
		fields []evtlog.Field
		want   error
		text   string
	}{
		{name: "none"},
		{name: "empty names and duplicates", fields: []evtlog.Field{evtlog.F("", ""), evtlog.F("", ""), evtlog.F("a", "1"), evtlog.F("a", "2")}},
		{name: "any bytes", fields: []evtlog.Field{evtlog.F("\x00\xff", "a\r\nb")}},
		{name: "only the exact name is reserved", fields: []evtlog.Field{evtlog.F("ID", "1"), evtlog.F("id ", "2"), evtlog.F("x", "id")}},
		{name: "reserved", fields: []evtlog.Field{evtlog.F("a", "1"), evtlog.F("id", "EVT00000000000")}, want: evtlog.ErrBadField,
			text: `invalid field "id" at index 1: the name is reserved for the record's ID; rename the field`},
		{name: "two events", fields: []evtlog.Field{evtlog.F("data", "1"), evtlog.F("a", ""), evtlog.F("data", "2")}, want: evtlog.ErrBadField, text: `field "data" at index 2`},
		{name: "two keys", fields: []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("key", "bob")}, want: evtlog.ErrBadField, text: `field "key" at index 1`},
		{name: "the longest key", fields: []evtlog.Field{evtlog.F("key", big[:evtlog.MaxKeyBytes])}},
		{name: "a long key", fields: []evtlog.Field{evtlog.F("key", big[:evtlog.MaxKeyBytes+1])}, want: evtlog.ErrBadField, text: "1 to 256 bytes long"},
		{name: "an empty key", fields: []evtlog.Field{evtlog.F("key", "")}, want: evtlog.ErrBadField, text: "1 to 256 bytes long"},
		{name: "a key with NUL", fields: []evtlog.Field{evtlog.F("key", "a\x00")}, want: evtlog.ErrBadField, text: "1 to 256 bytes long"},
		{name: "at the default", fields: []evtlog.Field{evtlog.F("", big)}},
		{name: "above the default", fields: []evtlog.Field{evtlog.F("a", big)}, want: evtlog.ErrTooLarge, text: "limit of 1048576"},
		{name: "the most fields", fields: make([]evtlog.Field, evtlog.MaxFields)},
		{name: "too many fields", fields: make([]evtlog.Field, evtlog.MaxFields+1), want: evtlog.ErrBadField, text: "at most 3900 fields"},
		{name: "reserved and too large", fields: []evtlog.Field{evtlog.F("id", big)}, want: evtlog.ErrBadField, text: "reserved"},
	} {
		err := evtlog.CheckFields(tc.fields)
		if !errors.Is(err, tc.want) || tc.want != nil && !strings.Contains(err.Error(), tc.text) {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
	var fe *evtlog.FieldError
	if err := evtlog.CheckFields([]evtlog.Field{evtlog.F("id", "")}); !errors.As(err, &fe) || fe.Index != 0 || fe.Name != "id" {
		t.Errorf("%v", err)
	}
}

func TestRecord(t *testing.T) {
	r := evtlog.Record{ID: id(t, "EVT0KHTOWnGLuC"), Fields: []evtlog.Field{evtlog.F("a", "1"), evtlog.F("a", "2"), evtlog.F("", "3")}}
	if v, ok := r.Get("a"); v != "1" || !ok {
		t.Errorf("the first of two: %q, %v", v, ok)
	}
	if v, ok := r.Get(""); v != "3" || !ok {
		t.Errorf("the empty name: %q, %v", v, ok)
	}
	if v, ok := r.Get("b"); v != "" || ok {
		t.Errorf("absent: %q, %v", v, ok)
	}
	d := evtlog.Delivery{Record: r}
	if v, ok := d.Get("a"); v != "1" || !ok {
		t.Errorf("through a delivery: %q, %v", v, ok)
	}
	if n := evtlog.Size(r.Fields); n != 5 {
		t.Errorf("size %d", n)
	}
}

func TestStreamNameAndSourceStrings(t *testing.T) {
	for _, pair := range [][2]string{
		{evtlog.StreamName("cm/feed").String(), "cm/feed"},
		{evtlog.Live.String(), "live"},
		{evtlog.Archived.String(), "archive"},
	} {
		if pair[0] != pair[1] {
			t.Errorf("got %q, want %q", pair[0], pair[1])
		}
	}
}

func TestErrorsWrapAndDescribeTheirCause(t *testing.T) {
	stream := evtlog.StreamName("cm/feed")
	at, top := id(t, "EVT0KHTOWnGLuC"), id(t, "EVT0KHTOWneNcj")
	for _, tc := range []struct {
		err   error
		is    error
		names []string // substrings that the message must contain
	}{
		{&evtlog.FieldError{Index: 3, Name: "id", Reason: "reserved"}, evtlog.ErrBadField, []string{"index 3", `"id"`, "reserved"}},
		{&evtlog.TooLargeError{Size: 9, Limit: 8}, evtlog.ErrTooLarge, []string{"9 bytes", "limit of 8", "append a reference"}},
		{&evtlog.TooLargeError{Size: 9, Limit: 8, Batch: true}, evtlog.ErrTooLarge, []string{"batch of 9 bytes", "limit of 8", "smaller batches"}},
		{&evtlog.WindowError{Field: "to", Value: "x", Reason: "why"}, evtlog.ErrBadWindow, []string{"window: to x", "why"}},
		{&evtlog.NonMonotonicError{Stream: stream, ID: at, Top: top}, evtlog.ErrNonMonotonic, []string{"cm/feed", at.String(), top.String(), fmt.Sprint("node ", top.Node()), "stop one of the writers"}},
		{&evtlog.NonMonotonicError{Stream: stream, ID: at}, evtlog.ErrNonMonotonic, []string{"cm/feed", at.String(), "another writer"}},
		{&evtlog.RejectedError{Stream: stream, ID: at, Err: evtlog.ErrOutOfMemory}, evtlog.ErrOutOfMemory, []string{"cm/feed", at.String(), "nothing was written", "out of memory"}},
		{&evtlog.UncertainError{Stream: stream, ID: at, Err: context.DeadlineExceeded}, context.DeadlineExceeded, []string{"cm/feed", at.String(), "uncertain", "Resolve"}},
	} {
		if !errors.Is(tc.err, tc.is) {
			t.Errorf("%T is not %v", tc.err, tc.is)
		}
		for _, want := range tc.names {
			if !strings.Contains(tc.err.Error(), want) {
				t.Errorf("%T does not tell %q: %v", tc.err, want, tc.err)
			}
		}
	}
	wrapped := &evtlog.RejectedError{Stream: stream, ID: at, Err: &evtlog.NonMonotonicError{Stream: stream, ID: at, Top: top}}
	var nm *evtlog.NonMonotonicError
	if !errors.As(wrapped, &nm) || nm.Top != top || !errors.Is(wrapped, evtlog.ErrNonMonotonic) {
		t.Errorf("the reason of a rejection is hidden: %v", wrapped)
	}
}
