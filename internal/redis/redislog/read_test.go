package redislog

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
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
	publish(t, l, 4)
	// What a foreign writer left before 2024 lies outside of every window.
	other := l.client.Log(stream(t, "cm", "old"))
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
	errPublish := l.PublishWatermark(t.Context(), State{Published: at(2)}, at(1))
	for _, err := range []error{err, errBefore, errPublish} {
		if Classify(err) != Caller {
			t.Errorf("got %v", err)
		}
	}
}

// Entries that no record ID can name are passed over by readers, however many there are, and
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
		run, err := l.ReadBatch(t.Context(), evtid.ID{}, n)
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
	createGroup(t, l, "a", Oldest())
	createGroup(t, l, "b", Newest())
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
			fill(t, l.client.Log(stream(t, queue, fmt.Sprintf("s%02d", n))), 1, 1)
		}
	}
	fill(t, l.client.Log(l.client.Log(stream(t, "cm", "s00")).stream.Dead()), 1, 1)
	publish(t, l.client.Log(stream(t, "cm", "s00")), 1)
	srv.Do("SET", stream(t, "cm", "string").Key(), "x")
	srv.Do("XADD", "emq:{cm}:stream:a:b", "*", "k", "v")
	for queue, want := range map[string]int{"cm": 31, "c*": 30, "c?": 30, "c[m]": 30, "other": 0} {
		names, err := l.client.Streams(t.Context(), queue)
		if err != nil || len(names) != want {
			t.Errorf("%s: %d names, %v: %v", queue, len(names), err, names)
		}
		if want > 0 && (names[0] != evtlog.StreamName(queue+"/s00") || queue == "cm" && names[1] != "cm/s00.dead") {
			t.Errorf("%s: %v", queue, names)
		}
	}
	if all, err := l.client.Streams(t.Context(), ""); err != nil || len(all) != 31+3*30 {
		t.Errorf("all queues: %d names, %v", len(all), err)
	}
	if _, err := l.client.Streams(t.Context(), "a b"); Classify(err) != Caller {
		t.Errorf("a bad name: %v", err)
	}
}

func TestServer(t *testing.T) {
	t.Parallel()
	_, l := realLog(t, "--appendonly", "yes", "--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru")
	list, err := l.client.Servers(t.Context())
	if err != nil || len(list) != 1 {
		t.Fatal(list, err)
	}
	info := list[0]
	if info.Version == "" || info.Mode != "standalone" || info.Role != "master" || info.AppendOnly != "yes" || info.AppendFsync != "everysec" ||
		info.MaxMemory != 100<<20 || info.MaxMemoryPolicy != "allkeys-lru" || info.NodeEntries != 100 || len(info.Warnings) != 1 {
		t.Fatalf("got %+v", info)
	}
}

// TestExtraReplyIsNotLeftForNextCommand: what a server sends beyond the replies asked for is not left
// for the next command.
func TestExtraReplyIsNotLeftForNextCommand(t *testing.T) {
	t.Parallel()
	addr := fakeServer(t, admitting("7.0.15", func([]string) string { return "*0\r\n*0\r\n" }))
	l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
	wait.For(t, "a reply too many is seen", func() bool {
		conn := pooled(t, l)
		_, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 5)
		return isConnError(err) && conn.Err() != nil
	})
}

func TestTrimBetweenTwoStepsLeavesNoHole(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 10)
	page, err := l.readRange(t.Context(), rangeQuery{
		command: "XRANGE", from: "-", to: "+", n: 100,
		then: []followUp{{command{"PING"}, func(_ any, err error) error {
			srv.Do("XTRIM", l.stream.Key(), "MAXLEN", "4")
			return err
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page.records), 7, 8, 9, 10)
}

func TestSmallRecordsTakeOneRoundTrip(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 1500)
	if _, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 1); err != nil {
		t.Fatal(err)
	}
	steps := 0
	page, err := l.readRange(t.Context(), rangeQuery{
		command: "XRANGE", from: "-", to: "+", n: 1001,
		then: []followUp{{command{"PING"}, func(_ any, err error) error {
			steps++
			return err
		}}},
	})
	if err != nil || len(page.records) != 1001 || steps != 1 {
		t.Errorf("%d records in %d steps: %v", len(page.records), steps, err)
	}
}

// An XREVRANGE that begins below the oldest entry visits the whole stream, and blocks the server.
func TestNoReverseRangeBeginsBelowTheStream(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t, "--slowlog-log-slower-than", "0", "--slowlog-max-len", "10000")
	ctx := t.Context()
	fill(t, l, 10, 20)
	createGroup(t, l, "g", Oldest())
	below, err1 := l.PageBefore(ctx, evtid.ID{}, at(5), 1)
	within, err2 := l.PageBefore(ctx, evtid.ID{}, at(15), 1)
	_, err3 := l.find(ctx, rangeQuery{from: at(5).Entry()}, func(evtlog.Record) bool { return false })
	_, err4 := l.Count(ctx, Span{After: at(5), To: at(20)}, 100, 1<<20)
	_, err5 := l.TrimThrough(ctx, at(5), evtid.ID{})
	_, _, err6 := l.Epoch().Diverge(ctx, readyState(t, l), at(5), false)
	if err := errors.Join(err1, err2, err3, err4, err5, err6); err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(below))
	wantIDs(t, recordIDs(within), 15)

	commands, err := redis.SlowLogs(dialPlain(t, srv.Addr).conn.Do("SLOWLOG", "GET", 10_000))
	if err != nil {
		t.Fatal(err)
	}
	inScripts := false
	for _, c := range commands {
		inScripts = inScripts || c.Args[0] == "XGROUP"
		if c.Args[0] == "XREVRANGE" && c.Args[1] == l.stream.Key() && c.Args[2] != "+" && LessEntry(c.Args[2], at(10).Entry()) {
			t.Errorf("%v scans the stream", c.Args)
		}
	}
	if !inScripts {
		t.Error("the log lacks the commands of scripts, so this test shows nothing")
	}
}

func watcherOf(t *testing.T, c *Client) *Watcher {
	t.Helper()
	w, err := c.NewWatcher(t.Context(), "cm/feed")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.Close() })
	return w
}

func TestWatcher(t *testing.T) {
	t.Parallel()
	_, a := realLog(t)
	b, c := a.client.Log(stream(t, "cm", "b")), a.client.Log(stream(t, "other", "c"))
	fill(t, a, 1, 3)
	fill(t, c, 1, 3)
	w := watcherOf(t, a.client)
	wait := func(afterA, afterC int, want ...bool) {
		t.Helper()
		streams := []Watched{{Log: a, After: at(afterA).Entry()}, {Log: b}, {Log: c, After: at(afterC).Entry()}}
		if err := w.Wait(t.Context(), streams, time.Millisecond); err != nil {
			t.Fatal(err)
		}
		for i, s := range streams {
			if s.Appended != want[i] {
				t.Errorf("after %d and %d, stream %d: %t", afterA, afterC, i, s.Appended)
			}
		}
	}
	wait(3, 3, false, false, false)
	wait(2, 3, true, false, false)
	wait(3, 1, false, false, true)
	wait(1, 1, true, false, true)

	done := make(chan error)
	waiting := []Watched{{Log: b}}
	go func() { done <- w.Wait(t.Context(), waiting, time.Minute) }()
	fill(t, b, 4, 4)
	if err := <-done; err != nil || !waiting[0].Appended {
		t.Errorf("an append to a stream that is waited for: %v, %t", err, waiting[0].Appended)
	}
}

func TestWatcherEndsWithItsContext(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	w := watcherOf(t, l.client)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- w.Wait(ctx, []Watched{{Log: l}}, time.Minute) }()
	cancel()
	if err := <-done; !errors.Is(err, evtlog.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}

// TestWatcherPassesForeignEntries: an entry at a position that no ID can have wakes a
// wait once.
func TestWatcherPassesForeignEntries(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	w := watcherOf(t, l.client)
	streams := []Watched{{Log: l}}
	for _, entry := range []string{"1000-1", "1746090000001-9000000", "9746090000001-1"} {
		srv.Do("XADD", l.stream.Key(), entry, "n", "1")
		for _, want := range []bool{true, false} {
			if err := w.Wait(t.Context(), streams, time.Millisecond); err != nil || streams[0].Appended != want || streams[0].After != entry {
				t.Errorf("after an append of %s: %+v, %v", entry, streams[0], err)
			}
		}
	}
}

// Redis 7.0 ends a wait with an empty list if the new entry has left the stream immediately.
func TestWatcherAcceptsAnEntryThatIsGone(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	streams := []Watched{{Log: l, After: "5-0"}}
	key := l.stream.Key()
	in := &redisconn.Scanner{Source: strings.NewReader(fmt.Sprintf("*1\r\n*2\r\n$%d\r\n%s\r\n*0\r\n", len(key), key))}
	scanWait(in, streams)
	if err := in.Err(); err != nil {
		t.Fatal(err)
	}
	if !streams[0].Appended || streams[0].After != "5-0" {
		t.Errorf("got %+v; want a wake-up that leaves After as it is", streams[0])
	}
}

// bufferMeter records the largest buffer that a connection reads into.
type bufferMeter struct {
	net.Conn
	largest int
}

func (m *bufferMeter) Read(p []byte) (int, error) {
	m.largest = max(m.largest, len(p))
	return m.Conn.Read(p)
}

func TestWatcherDoesNotBufferARecordOfEveryStream(t *testing.T) {
	t.Parallel()
	const recordBytes = 100_000
	srv, _ := realLog(t)
	var newest *bufferMeter
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		newest = &bufferMeter{Conn: conn}
		return newest, err
	}
	c, err := Open(t.Context(), Config{URL: srv.URL(), Dialer: dial, DialTimeout: wait.Timeout, CommandTimeout: wait.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	streams := make([]Watched, 40)
	for i := range streams {
		streams[i].Log = c.Log(evtlog.StreamName(fmt.Sprintf("cm/s%d", i)))
		srv.Do("XADD", streams[i].Log.stream.Key(), "5-0", "v", strings.Repeat("x", recordBytes))
	}
	w, err := c.NewWatcher(t.Context(), "cm/s0")
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	if err := w.Wait(t.Context(), streams, time.Hour); err != nil {
		t.Fatal(err)
	}
	if last := streams[39]; last.After != "5-0" || newest.largest > 4*recordBytes {
		t.Errorf("the last stream is at %q, and the read buffer grew to at least %d bytes", last.After, newest.largest)
	}
}

func subscribe(t *testing.T, c *Client) *Subscription {
	t.Helper()
	s, err := c.Subscribe(t.Context(), "cm")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func TestPublishAndReceive(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	c := l.client
	if n, err := c.Publish(t.Context(), "cm", []byte("no subscriber")); err != nil || n != 0 {
		t.Fatalf("%d, %v", n, err)
	}
	s := subscribe(t, c)
	w := writerOf(t, l)
	const n = 500
	for i := range n {
		w.Publish(fmt.Appendf(nil, "{\"n\":%d}\r\n\x00", i))
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	for range n {
		if got, err := w.ReceiveInt(); err != nil || got != 1 {
			t.Fatalf("%d receivers, %v", got, err)
		}
	}
	if got, err := c.Publish(t.Context(), "cm", nil); err != nil || got != 1 {
		t.Fatalf("%d, %v", got, err)
	}
	if _, err := c.Publish(t.Context(), "other", []byte("elsewhere")); err != nil {
		t.Fatal(err)
	}
	var first []byte
	for i := range n {
		got, err := s.Receive(t.Context())
		if err != nil || string(got) != fmt.Sprintf("{\"n\":%d}\r\n\x00", i) {
			t.Fatalf("%d: %q, %v", i, got, err)
		}
		if i == 0 {
			first = got
		}
	}
	if got, err := s.Receive(t.Context()); err != nil || len(got) != 0 {
		t.Fatalf("%q, %v", got, err)
	}
	if string(first) != "{\"n\":0}\r\n\x00" {
		t.Fatalf("a payload changed to %q", first)
	}
	_, errPublish := c.Publish(t.Context(), "a b", nil)
	_, errSubscribe := c.Subscribe(t.Context(), "")
	if Classify(errPublish) != Caller || Classify(errSubscribe) != Caller {
		t.Fatalf("bad names: %v, %v", errPublish, errSubscribe)
	}
}

func TestSubscriptionEnds(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	s := subscribe(t, l.client)
	later(t, 20*time.Millisecond, func() { srv.Do("CLIENT", "KILL", "TYPE", "pubsub") })
	if _, err := s.Receive(t.Context()); !isConnError(err) {
		t.Fatalf("killed: %v", err)
	}
	s = subscribe(t, l.client)
	later(t, 20*time.Millisecond, func() { _ = s.Close() })
	if _, err := s.Receive(t.Context()); !isConnError(err) || !errors.Is(err, net.ErrClosed) {
		t.Fatalf("closed: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestSubscribeRejected(t *testing.T) {
	t.Parallel()
	srv, _ := realLog(t)
	srv.Do("ACL", "SETUSER", "app", "on", ">pw", "~*", "resetchannels", "+@all")
	c := openAt(t, Config{URL: "redis://app:pw@" + srv.Addr})
	if _, err := c.Subscribe(t.Context(), "cm"); !errors.Is(err, evtlog.ErrDenied) {
		t.Fatalf("got %v", err)
	}
	for name, reply := range map[string]string{"status": "+OK\r\n", "other": "*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nx\r\n", "junk": "?\r\n", "silent": ""} {
		addr := fakeServer(t, admitting("7.0.15", func([]string) string { return reply }))
		c := openAt(t, Config{URL: "redis://" + addr})
		if _, err := c.Subscribe(within(t, 200*time.Millisecond), "cm"); !isConnError(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSubscriptionRejectsMalformedMessages(t *testing.T) {
	t.Parallel()
	confirm := "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n"
	for name, more := range map[string]string{"number": ":1\r\n", "short": "*1\r\n$1\r\nx\r\n", "junk": "?\r\n"} {
		addr := fakeServer(t, admitting("7.0.15", func([]string) string { return confirm + more }))
		s := subscribe(t, openAt(t, Config{URL: "redis://" + addr}))
		if _, err := s.Receive(t.Context()); !isConnError(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
