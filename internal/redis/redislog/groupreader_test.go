package redislog

import (
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestReadNewWaits(t *testing.T) {
	t.Parallel()
	srv, _ := realLog(t)
	var h shortDeadlines
	l := openAt(t, Config{URL: srv.URL(), Dialer: h.dial}).Log(feed(t))
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	entries, err := g.ReadNew(10, 20*time.Millisecond)
	if err != nil || entries != nil {
		t.Fatalf("%v, %v", entries, err)
	}
	if entries, err := g.ReadNew(10, 0); err != nil || entries != nil {
		t.Fatalf("without waiting: %v, %v", entries, err)
	}
	if entries, err := g.ReadNew(10, time.Microsecond); err != nil || entries != nil {
		t.Fatalf("below a millisecond: %v, %v", entries, err)
	}
	later(t, 50*time.Millisecond, func() { srv.Do("XADD", l.stream.Key(), at(1).Entry(), "k", "v") })
	h.leave(0) // only the time of the block remains
	entries, err = g.ReadNew(10, wait.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 1)
}

func TestReadPending(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 5)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	if entries, err := g.ReadPending(false, evtid.ID{}, 10); err != nil || len(entries) != 0 {
		t.Fatalf("nothing pending: %v, %v", entries, err)
	}
	if _, err := g.ReadNew(10, 0); err != nil {
		t.Fatal(err)
	}
	srv.Do("XTRIM", l.stream.Key(), "MINID", at(3).Entry())
	var got []evtid.ID
	for after := (evtid.ID{}); ; {
		page, err := g.ReadPending(false, after, 2)
		if err != nil {
			t.Fatal(err)
		}
		if len(page) == 0 {
			break
		}
		for _, e := range page {
			if e.Missing != e.ID.Less(at(3)) || e.Missing != (e.Fields == nil) {
				t.Errorf("%#v", e)
			}
		}
		got = append(got, idsOf(page)...)
		after = page[len(page)-1].ID
	}
	wantIDs(t, got, 1, 2, 3, 4, 5)
	// Acknowledgements ride here too.
	g.Ack(ats(1, 2, 3)...)
	page, err := g.ReadPending(false, evtid.ID{}, 10)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(page), 4, 5)
}

// TestRejectedAckEndsTheReader: what the read behind it was given is pending, and
// only a new reader looks there.
func TestRejectedAckEndsTheReader(t *testing.T) {
	t.Parallel()
	srv, _ := realLog(t)
	srv.Do("ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all", "-xack")
	l := openAt(t, Config{URL: "redis://app:pw@" + srv.Addr}).Log(feed(t))
	fill(t, l, 1, 2)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	if _, err := g.ReadNew(1, 0); err != nil {
		t.Fatal(err)
	}
	g.Ack(at(1))
	if _, err := g.ReadNew(1, 0); !isConnError(err) || !errors.Is(err, evtlog.ErrDenied) || Classify(err) != Terminal {
		t.Fatalf("got %v", err)
	}
	if _, err := g.ReadNew(1, 0); !isConnError(err) {
		t.Fatalf("after it: %v", err)
	}
}

func TestCloseUnblocksAParkedRead(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	createGroup(t, l, "g", Oldest())
	for range 20 {
		g := readerOf(t, l, "g", "c")
		done := make(chan error)
		go func() {
			_, err := g.ReadNew(1, time.Hour)
			done <- err
		}()
		wait.Pace(5 * time.Millisecond)
		_ = g.Close()
		err := wait.Receive(t, "the end of the read", done)
		if !isConnError(err) || !errors.Is(err, net.ErrClosed) {
			t.Fatalf("got %v", err)
		}
	}
}

// TestGroupReaderRejectsMalformedReplies: a reply of another shape ends the reader and
// never panics.
func TestGroupReaderRejectsMalformedReplies(t *testing.T) {
	t.Parallel()
	whole := "*1\r\n*2\r\n$1\r\nk\r\n*1\r\n" + wireEntry(at(1).Entry(), "k", "v")
	for name, reply := range map[string]string{
		"status": "+OK\r\n", "number": ":1\r\n", "no pair": "*1\r\n:1\r\n",
		"no entries": "*1\r\n*2\r\n$1\r\nk\r\n:1\r\n", "odd entry": strings.Replace(whole, "*2\r\n$1\r\nk\r\n$1\r\nv", "*1\r\n$1\r\nk\r\n$1\r\nv", 1),
		"junk": "junk\r\n",
	} {
		addr := fakeServer(t, admitting("7.0.15", func([]string) string { return reply }))
		l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
		g := readerOf(t, l, "g", "c")
		_, err := g.ReadNew(1, 0)
		if !isConnError(err) || !strings.Contains(err.Error(), "protocol error") {
			t.Errorf("%s: %v", name, err)
		}
	}
	addr := fakeServer(t, admitting("7.0.15", func([]string) string { return "*-1\r\n" }))
	g := readerOf(t, openAt(t, Config{URL: "redis://" + addr}).Log(feed(t)), "g", "c")
	if entries, err := g.ReadNew(1, 0); err != nil || entries != nil {
		t.Fatalf("a nil reply: %v, %v", entries, err)
	}
}

func TestSendCarriesAcksAndRepliesLater(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 5)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	if _, err := g.ReadNew(2, 0); err != nil {
		t.Fatal(err)
	}
	g.Ack(ats(1, 2)...)
	if err := g.Send(2, 0); err != nil {
		t.Fatal(err)
	}
	// The server works on it without anybody taking the reply.
	deadline := time.Now().Add(10 * time.Second)
	for done := false; !done; {
		pending, err := l.Group("g").Pending(t.Context(), evtid.ID{}, 10, "", 0)
		if err != nil || time.Now().After(deadline) {
			t.Fatalf("%v, %v", pending, err)
		}
		done = len(pending) == 2 && pending[0].ID == at(3)
	}
	entries, err := g.Receive()
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 3, 4)
	if g.Acked() != 2 || g.LostAcks() != 0 {
		t.Errorf("acked %d, lost %d", g.Acked(), g.LostAcks())
	}
	if err := g.Send(2, 0); err != nil {
		t.Fatal(err)
	}
	entries, err = g.Receive()
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 5)
	// Without new entries, a read with block 0 returns nil at once, and the reader stays usable.
	if err := g.Send(2, 0); err != nil {
		t.Fatal(err)
	}
	entries, err = g.Receive()
	if entries != nil || err != nil {
		t.Errorf("of nothing: %v, %v", entries, err)
	}
}

// The limit for a reply counts from when it is asked for, not from when the
// command was sent: the caller may have been busy for longer than that.
func TestTimeoutStartsAtReceive(t *testing.T) {
	t.Parallel()
	var h shortDeadlines
	l := openAt(t, Config{URL: redistest.Start(t).URL(), Dialer: h.dial}).Log(feed(t))
	fill(t, l, 1, 2)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	h.leave(0)
	if err := g.Send(2, 0); err != nil {
		t.Fatal(err)
	}
	h.leave(wait.Timeout)
	entries, err := g.Receive()
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 1, 2)
}

func TestReceiveWithoutGroupOrConnection(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 1)
	g := readerOf(t, l, "g", "c")
	if err := g.Send(2, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := g.Receive(); !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("without a group: %v", err)
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
	if err := g.Send(2, 0); !errors.Is(err, evtlog.ErrUnavailable) {
		t.Errorf("after Close: %v", err)
	}
	if _, err := g.Receive(); !errors.Is(err, evtlog.ErrUnavailable) {
		t.Errorf("after Close: %v", err)
	}
}

// Several reads may be outstanding, and their replies come in order.
func TestReceiveInOrder(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 5)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	if _, err := g.ReadNew(1, 0); err != nil {
		t.Fatal(err)
	}
	g.Ack(at(1))
	for range 3 {
		if err := g.Send(2, 0); err != nil {
			t.Fatal(err)
		}
	}
	for _, want := range [][]int{{2, 3}, {4, 5}, nil} {
		entries, err := g.Receive()
		if err != nil {
			t.Fatal(err)
		}
		wantIDs(t, idsOf(entries), want...)
		g.Ack(ats(want...)...)
	}
	if err := g.FlushAcks(); err != nil || g.Acked() != 5 || g.LostAcks() != 0 || g.QueuedAcks() != 0 {
		t.Fatalf("%v, acked %d, lost %d, queued %d", err, g.Acked(), g.LostAcks(), g.QueuedAcks())
	}
}

// Acknowledgements follow an entry that a trim has moved to the catch-up stream.
func TestAcksFollowATrim(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 4)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	if _, err := g.ReadNew(4, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := l.TrimThrough(t.Context(), at(2), evtid.ID{}); err != nil {
		t.Fatal(err)
	}
	g.Ack(ats(1, 2, 3, 4)...)
	g.Ack(at(9)) // never delivered
	if err := g.FlushAcks(); err != nil || g.Acked() != 4 || g.LostAcks() != 1 {
		t.Fatalf("%v, acked %d, lost %d", err, g.Acked(), g.LostAcks())
	}
	if left, err := l.Group("g").Pending(t.Context(), evtid.ID{}, 10, "", 0); err != nil || len(left) != 0 {
		t.Fatalf("left pending: %v, %v", left, err)
	}
}

// What a broken connection has not confirmed is handed to the next one.
func TestUnconfirmedAcks(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 3)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	if _, err := g.ReadNew(3, 0); err != nil {
		t.Fatal(err)
	}
	g.Ack(at(1))
	if err := g.Send(1, 0); err != nil {
		t.Fatal(err)
	}
	g.Ack(at(2))
	g.AckRaw("5-0")
	_ = g.Close()
	if _, err := g.Receive(); !isConnError(err) {
		t.Fatalf("after Close: %v", err)
	}
	ids, raw := g.Unconfirmed()
	if !slices.Equal(ids, ats(1, 2)) || !slices.Equal(raw, []string{"5-0"}) {
		t.Fatalf("unconfirmed %v, %v", ids, raw)
	}
	next := readerOf(t, l, "g", "c")
	next.Ack(ids...)
	if err := next.FlushAcks(); err != nil || next.Acked()+next.LostAcks() != 2 {
		t.Fatalf("%v, acked %d, lost %d", err, next.Acked(), next.LostAcks())
	}
}
