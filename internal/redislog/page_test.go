package redislog

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestLast(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	if last, err := l.Last(t.Context()); err != nil || !last.IsZero() {
		t.Fatalf("no stream: %v, %v", last, err)
	}
	fill(t, l, 1, 3)
	srv.Do("XTRIM", l.stream.Key(), "MAXLEN", "0")
	if last, err := l.Last(t.Context()); err != nil || last != at(3) {
		t.Fatalf("an emptied stream: %v, %v", last, err)
	}
	srv.Do("XADD", l.stream.Key(), "1746090000009-18446744073709551615", "k", "v")
	if last, err := l.Last(t.Context()); err != nil || last.Entry() != "1746090000009-4194303" {
		t.Fatalf("a foreign top: %v, %v", last.Entry(), err)
	}
	srv.Do("DEL", l.stream.Key())
	srv.Do("SET", l.stream.Key(), "x")
	if _, err := l.Last(t.Context()); !errors.Is(err, evtlog.ErrWrongType) {
		t.Fatalf("another type: %v", err)
	}
}

func TestPage(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	none, watermark, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 5)
	if err != nil || len(none) != 0 || !watermark.IsZero() {
		t.Fatalf("no stream: %v, %v, %v", none, watermark, err)
	}
	fill(t, l, 1, 9)
	if _, err := l.Publish(t.Context(), Run{}, evtid.ID{}, at(4)); err != nil {
		t.Fatal(err)
	}
	// What a foreign writer left before 2024 lies outside of every window.
	other := l.c.Log(stream(t, "cm", "old"))
	srv.Do("XADD", other.stream.Key(), "5-0", "k", "v")
	fill(t, other, 1, 2)
	for _, c := range []struct {
		log       *Log
		after, to evtid.ID
		n         int
		want      []int
		watermark evtid.ID
	}{
		{l, evtid.ID{}, evtid.Max, 100, []int{1, 2, 3, 4, 5, 6, 7, 8, 9}, at(4)},
		{l, evtid.ID{}, evtid.Max, 3, []int{1, 2, 3}, at(4)},
		{l, at(3), at(6), 100, []int{4, 5, 6}, at(4)},
		{l, at(3).Prev(), at(3), 100, []int{3}, at(4)},
		{l, at(6), at(6), 100, nil, at(4)},
		{l, at(9), evtid.Max, 100, nil, at(4)},
		{l, evtid.Max, evtid.Max, 100, nil, at(4)},
		{l, evtid.ID{}, evtid.ID{}, 100, nil, at(4)},
		{other, evtid.ID{}, evtid.Max, 100, []int{1, 2}, evtid.ID{}},
	} {
		page, watermark, err := c.log.Page(t.Context(), c.after, c.to, c.n)
		if err != nil || watermark != c.watermark {
			t.Fatalf("(%v, %v]: watermark %v, %v", c.after, c.to, watermark, err)
		}
		wantIDs(t, recordIDs(page), c.want...)
		page, err = c.log.PageBefore(t.Context(), c.after, c.to, 100)
		if err != nil || c.n < 100 {
			continue
		}
		for i := range page {
			if page[i].ID != at(c.want[len(c.want)-1-i]) {
				t.Fatalf("(%v, %v] backward: %v", c.after, c.to, page)
			}
		}
		if len(page) != len(c.want) {
			t.Fatalf("(%v, %v] backward: %v", c.after, c.to, page)
		}
	}
	page, err := l.PageBefore(t.Context(), at(2), evtid.Max, 2)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page), 9, 8)
	if v, ok := page[0].Get("n"); !ok || v != "9" || page[0].Unbranded || len(page[0].Fields) != 1 {
		t.Fatalf("the record is %#v", page[0])
	}
}

func TestPageRejectsArguments(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	_, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 0)
	_, errBefore := l.PageBefore(t.Context(), evtid.ID{}, evtid.Max, -1)
	_, errPublish := l.Publish(t.Context(), Run{}, at(1), at(1))
	for _, err := range []error{err, errBefore, errPublish} {
		if Classify(err) != Caller {
			t.Errorf("got %v", err)
		}
	}
}

// Entries that no EVT id can name are passed over by readers, however many there are, and
// given to the archiver, which reports them.
func TestForeignEntriesArePassedOver(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	srv.Do("XADD", l.stream.Key(), "7-7", "k", "v")
	fill(t, l, 1, 2)
	for n := range 5 {
		srv.Do("XADD", l.stream.Key(), fmt.Sprintf("%d-%d", baseMillis+2, 5_000_000+n), "k", fmt.Sprint(n))
	}
	fill(t, l, 3, 4)
	for _, n := range []int{3, 100} {
		page, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, n)
		if err != nil {
			t.Fatal(err)
		}
		wantIDs(t, recordIDs(page), []int{1, 2, 3, 4}[:min(n, 4)]...)
		before, err := l.PageBefore(t.Context(), evtid.ID{}, evtid.Max, n)
		if err != nil {
			t.Fatal(err)
		}
		wantIDs(t, recordIDs(before), []int{4, 3, 2, 1}[:min(n, 4)]...)
		run, err := l.ReadRun(t.Context(), evtid.ID{}, n)
		if err != nil || len(run.Foreign) != 6 || run.Foreign[0].Raw != "7-7" || run.More != (n == 3) {
			t.Fatalf("%+v, %v", run, err)
		}
		wantIDs(t, recordIDs(run.Records), []int{1, 2, 3, 4}[:min(n, 4)]...)
	}
}

// TestWrongTypeKeepsTheConnection: both replies of the pipeline are read.
func TestWrongTypeKeepsTheConnection(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	conn := pooled(t, l)
	srv.Do("SET", l.stream.Key(), "x")
	for range 3 {
		if _, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 5); !errors.Is(err, evtlog.ErrWrongType) {
			t.Fatalf("got %v", err)
		}
	}
	srv.Do("DEL", l.stream.Key())
	srv.Do("SADD", l.stream.Archived(), "x")
	if _, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 5); !errors.Is(err, evtlog.ErrWrongType) {
		t.Fatalf("the watermark: %v", err)
	}
	if err := conn.Err(); err != nil {
		t.Fatal(err)
	}
}

// TestBigPage: a page larger than every buffer, with a value of some megabytes.
func TestBigPage(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	w := writerOf(t, l)
	big := make([]byte, 3<<20)
	for i := range big {
		big[i] = byte(i)
	}
	for n := 1; n <= 4; n++ {
		w.Append(at(n), []evtlog.Field{evtlog.F("n", fmt.Sprint(n)), evtlog.F("big", string(big))})
		if err := w.Flush(); err != nil {
			t.Fatal(err)
		}
		if err := w.ReceiveAppend(at(n)); err != nil {
			t.Fatal(err)
		}
	}
	page, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 10)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page), 1, 2) // the page is full by its size
	for _, r := range page {
		if v, _ := r.Get("big"); v != string(big) {
			t.Fatalf("the value of %v changed", r.ID)
		}
	}
}

func TestLookup(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	w := writerOf(t, l)
	if found, err := w.Lookup(at(1)); err != nil || !found.Found[0].ID.IsZero() || !found.Top.IsZero() || !found.First.IsZero() {
		t.Fatalf("no stream: %+v, %v", found, err)
	}
	fill(t, l, 1, 3)
	found, err := w.Lookup(at(4), at(2), at(3))
	if err != nil || found.Top != at(3) || found.First != at(1) || time.Since(found.Time).Abs() > time.Minute {
		t.Fatalf("present: %+v, %v", found, err)
	}
	wantIDs(t, recordIDs(found.Found[1:]), 2, 3)
	if v, _ := found.Found[1].Get("n"); v != "2" || !found.Found[0].ID.IsZero() {
		t.Fatalf("present: %+v", found)
	}
	srv.Do("XTRIM", l.stream.Key(), "MAXLEN", "0")
	if found, err := w.Lookup(at(2)); err != nil || !found.Found[0].ID.IsZero() || found.Top != at(3) || !found.First.IsZero() {
		t.Fatalf("trimmed: %+v, %v", found, err)
	}
	srv.Do("DEL", l.stream.Key())
	srv.Do("SET", l.stream.Key(), "x")
	for range 2 {
		// All replies are read, so the connection stays usable.
		if _, err := w.Lookup(at(2), at(3)); !errors.Is(err, evtlog.ErrWrongType) || isConnError(err) {
			t.Fatalf("another type: %v", err)
		}
	}
}

func TestInfo(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	if info, err := l.Info(t.Context()); err != nil || info != (StreamInfo{}) {
		t.Fatalf("no stream: %+v, %v", info, err)
	}
	fill(t, l, 1, 5)
	createGroup(t, l, "a", Head())
	createGroup(t, l, "b", NewAbove(evtid.ID{}))
	want := StreamInfo{Exists: true, Length: 5, First: at(1), Newest: at(5), Last: at(5), Groups: 2, EntriesAdded: 5}
	if info, err := l.Info(t.Context()); err != nil || info != want {
		t.Fatalf("got %+v, %v", info, err)
	}
	srv.Do("XTRIM", l.stream.Key(), "MAXLEN", "0")
	want = StreamInfo{Exists: true, Last: at(5), Groups: 2, EntriesAdded: 5}
	if info, err := l.Info(t.Context()); err != nil || info != want {
		t.Fatalf("emptied: %+v, %v", info, err)
	}
}

func TestStreams(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	for _, queue := range []string{"cm", "c*", "c?", "c[m]"} {
		for n := range 30 {
			fill(t, l.c.Log(stream(t, queue, fmt.Sprintf("s%02d", n))), 1, 1)
		}
	}
	fill(t, l.c.Log(l.c.Log(stream(t, "cm", "s00")).stream.Dead()), 1, 1)
	if _, err := l.c.Log(stream(t, "cm", "s00")).Publish(t.Context(), Run{}, evtid.ID{}, at(1)); err != nil {
		t.Fatal(err)
	}
	srv.Do("SET", stream(t, "cm", "string").Key(), "x")
	srv.Do("XADD", "emq:{cm}:stream:a:b", "*", "k", "v")
	for queue, want := range map[string]int{"cm": 31, "c*": 30, "c?": 30, "c[m]": 30, "other": 0} {
		names, err := l.c.Streams(t.Context(), queue)
		if err != nil || len(names) != want {
			t.Errorf("%s: %d names, %v: %v", queue, len(names), err, names)
		}
		if want > 0 && (names[0] != evtlog.StreamName(queue+"/s00") || queue == "cm" && names[1] != "cm/s00.dead") {
			t.Errorf("%s: %v", queue, names)
		}
	}
	if all, err := l.c.Streams(t.Context(), ""); err != nil || len(all) != 31+3*30 {
		t.Errorf("all queues: %d names, %v", len(all), err)
	}
	if _, err := l.c.Streams(t.Context(), "a b"); Classify(err) != Caller {
		t.Errorf("a bad name: %v", err)
	}
}

func TestServer(t *testing.T) {
	t.Parallel()
	_, l := realLog(t, "--appendonly", "yes", "--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru")
	list, err := l.c.Servers(t.Context())
	if err != nil || len(list) != 1 {
		t.Fatal(list, err)
	}
	info := list[0]
	if info.Version == "" || info.Mode != "standalone" || info.Role != "master" || info.AppendOnly != "yes" || info.AppendFsync != "everysec" ||
		info.MaxMemory != 100<<20 || info.MaxMemoryPolicy != "allkeys-lru" || info.NodeEntries != 100 || len(info.Warnings) != 1 {
		t.Fatalf("got %+v", info)
	}
}

// TestReplyTooMany: what a server sends beyond the replies asked for is not left
// for the next command.
func TestReplyTooMany(t *testing.T) {
	t.Parallel()
	addr := fakeServer(t, admitting("7.0.15", func([]string) string { return "*0\r\n*0\r\n" }))
	l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
	wait.For(t, "a reply too many is seen", func() bool {
		conn := pooled(t, l)
		_, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 5)
		return isConnError(err) && conn.Err() != nil
	})
}
