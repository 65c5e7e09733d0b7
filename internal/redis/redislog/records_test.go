package redislog

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// wireEntry writes an entry as the server does.
func wireEntry(id string, words ...string) string {
	return string(appendWords(appendBulk([]byte("*2\r\n"), id), words))
}

func appendWords(dst []byte, words []string) []byte {
	dst = appendLength(dst, '*', len(words))
	for _, w := range words {
		dst = appendBulk(dst, w)
	}
	return dst
}

func TestEntry(t *testing.T) {
	t.Parallel()
	id := at(0)
	fields := []evtlog.Field{evtlog.F("k", "v"), evtlog.F("k", "")}
	for name, c := range map[string]struct {
		wire string
		want Entry
	}{
		"branded":      {wire: wireEntry(id.Entry(), "id", id.String(), "k", "v", "k", ""), want: Entry{Record: evtlog.Record{ID: id, Fields: fields}}},
		"only the id":  {wire: wireEntry(id.Entry(), "id", id.String()), want: Entry{Record: evtlog.Record{ID: id}}},
		"without id":   {wire: wireEntry(id.Entry(), "k", "v", "k", ""), want: Entry{Record: evtlog.Record{ID: id, Fields: fields, Unbranded: true}}},
		"no field":     {wire: wireEntry(id.Entry()), want: Entry{Record: evtlog.Record{ID: id, Unbranded: true}}},
		"other id":     {wire: wireEntry(id.Entry(), "id", at(1).String(), "k", "v"), want: Entry{Record: evtlog.Record{ID: id, Fields: []evtlog.Field{{Name: "id", Value: at(1).String()}, {Name: "k", Value: "v"}}, Unbranded: true}, Stored: at(1).String()}},
		"junk id":      {wire: wireEntry(id.Entry(), "id", "x"), want: Entry{Record: evtlog.Record{ID: id, Fields: []evtlog.Field{{Name: "id", Value: "x"}}, Unbranded: true}, Stored: "x"}},
		"id not first": {wire: wireEntry(id.Entry(), "k", "v", "id", id.String()), want: Entry{Record: evtlog.Record{ID: id, Fields: []evtlog.Field{{Name: "k", Value: "v"}, {Name: "id", Value: id.String()}}, Unbranded: true}}},
		"binary":       {wire: wireEntry(id.Entry(), "id", id.String(), "\x00\xff", "a\r\nb"), want: Entry{Record: evtlog.Record{ID: id, Fields: []evtlog.Field{{Name: "\x00\xff", Value: "a\r\nb"}}}}},
		"nil body":     {wire: "*2\r\n$15\r\n1746090000000-0\r\n*-1\r\n", want: Entry{Record: evtlog.Record{ID: id.Prev().Prev()}, Missing: true}},
		"nil string":   {wire: "*2\r\n$15\r\n1746090000000-0\r\n$-1\r\n", want: Entry{Missing: true}},
		"before 2024":  {wire: wireEntry("5-0", "k", "v", "k", ""), want: Entry{Record: evtlog.Record{Fields: fields, Unbranded: true}, Raw: "5-0"}},
		"big tail":     {wire: wireEntry("1746090000000-4194304", "id", "x"), want: Entry{Record: evtlog.Record{Fields: []evtlog.Field{{Name: "id", Value: "x"}}, Unbranded: true}, Raw: "1746090000000-4194304", Stored: "x"}},
	} {
		if c.want.Missing {
			c.want.ID, _ = evtid.ParseEntry("1746090000000-0")
		}
		in := &redisconn.Scanner{Source: iotest.OneByteReader(strings.NewReader(c.wire + c.wire))}
		scanEntry(in)
		got, err := scanEntry(in), in.Err()
		if err != nil || fmt.Sprintf("%#v", got) != fmt.Sprintf("%#v", c.want) {
			t.Errorf("%s: got %#v, %v; want %#v", name, got, err, c.want)
		}
	}
}

func TestEntryRejected(t *testing.T) {
	t.Parallel()
	for name, wire := range map[string]string{
		"status":      "+OK\r\n",
		"nil entry":   "*-1\r\n",
		"three parts": "*3\r\n$3\r\n1-1\r\n*0\r\n*0\r\n",
		"number id":   "*2\r\n:1\r\n*0\r\n",
		"nil id":      "*2\r\n$-1\r\n*0\r\n",
		"zero id":     wireEntry("0-0", "k", "v"),
		"junk id":     wireEntry("abc", "k", "v"),
		"odd body":    wireEntry(at(0).Entry(), "k"),
		"text body":   "*2\r\n$15\r\n1746090000000-0\r\n$1\r\nx\r\n",
		"nil value":   "*2\r\n$15\r\n1746090000000-0\r\n*2\r\n$1\r\nk\r\n$-1\r\n",
		"int value":   "*2\r\n$15\r\n1746090000000-0\r\n*2\r\n$1\r\nk\r\n:1\r\n",
		"bad end":     "*2\r\n$15\r\n1746090000000-0\r\n*2\r\n$1\r\nkXX$1\r\nv\r\n",
		"cut":         wireEntry(at(0).Entry(), "k", "v")[:20],
	} {
		in := &redisconn.Scanner{Source: strings.NewReader(wire)}
		e, err := scanEntry(in), in.Err()
		var protocol protocolError
		if err == nil || !errors.As(err, &protocol) && !errors.Is(err, io.EOF) {
			t.Errorf("%s: got %#v, %v", name, e, err)
		}
	}
}

func TestIDAtOrBelow(t *testing.T) {
	t.Parallel()
	first := evtid.ID{}.Next()
	for in, want := range map[string]evtid.ID{
		"0-0": {}, "0": {}, "5-0": {}, "5": {}, "1704067199999-18446744073709551615": {},
		firstEntry: first, "1704067200000": first, at(3).Entry(): at(3),
		"1746090000000-4194304":                     mustEntry(t, "1746090000000-4194303"),
		"1746090000000-18446744073709551615":        mustEntry(t, "1746090000000-4194303"),
		"99999999999999-0":                          evtid.Max,
		"18446744073709551615-18446744073709551615": evtid.Max,
	} {
		if got, err := idAtOrBelow(in); err != nil || got != want {
			t.Errorf("%s: got %v, %v; want %v", in, got.Entry(), err, want.Entry())
		}
	}
	for _, in := range []string{"", "-", "a-1", "1-a", "1-2-3", "18446744073709551616-0"} {
		if got, err := idAtOrBelow(in); err == nil {
			t.Errorf("%q: got %v", in, got)
		}
	}
}

func mustEntry(t *testing.T, s string) evtid.ID {
	t.Helper()
	id, err := evtid.ParseEntry(s)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func TestDecodeAllocations(t *testing.T) {
	in := &redisconn.Scanner{Source: strings.NewReader(strings.Repeat(wireEntry(at(1).Entry(), "id", at(1).String(), "a", "1", "b", "2"), 101))}
	if n := testing.AllocsPerRun(100, func() { scanEntry(in) }); n > 2 || in.Err() != nil {
		t.Errorf("%v allocations, want one string and one slice: %v", n, in.Err())
	}
}

// Entries decode the same from one piece and from single bytes, which overwrite the buffer.
// Their fields are encoded as they were read.
func FuzzEntry(f *testing.F) {
	whole := "*1\r\n*2\r\n$1\r\nk\r\n*3\r\n" + wireEntry(at(0).Entry(), "id", at(0).String(), "k", "v") + wireEntry("5-0", "a", "") + "*2\r\n$3\r\n1-1\r\n*-1\r\n"
	for n := range len(whole) + 1 {
		f.Add(whole[:n])
	}
	f.Fuzz(func(t *testing.T, reply string) {
		scanReceipt(&redisconn.Scanner{Source: strings.NewReader(reply)}, at(0))
		one, many := &redisconn.Scanner{Source: strings.NewReader(reply)}, &redisconn.Scanner{Source: iotest.OneByteReader(strings.NewReader(reply))}
		a, b := scanStreams(one, nil, "k"), scanStreams(many, nil, "k")
		if (one.Err() == nil) != (many.Err() == nil) || one.Err() == nil && !reflect.DeepEqual(a, b) {
			t.Fatalf("whole %#v %v, in pieces %#v %v", a, one.Err(), b, many.Err())
		}
		for _, e := range a {
			words, err := readCommand(bufio.NewReader(bytes.NewReader(appendRecord(nil, nil, at(0), e.Fields))))
			for i, field := range e.Fields {
				if err != nil || field != evtlog.F(words[3+2*i], words[4+2*i]) || !strings.Contains(reply, field.Value) {
					t.Fatalf("%q is encoded as %q: %v", e.Fields, words, err)
				}
			}
		}
	})
}
