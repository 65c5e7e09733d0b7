package redislog

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestSendCarriesAcksAndRepliesLater(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 5)
	createGroup(t, l, "g", Head())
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
		pending, err := l.Pending(t.Context(), "g", evtid.ID{}, 10, "", 0)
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
	if entries, err = g.Receive(); err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 5)
	// Without new entries, a read with block 0 returns nil at once, and the reader stays usable.
	if err := g.Send(2, 0); err != nil {
		t.Fatal(err)
	}
	if entries, err = g.Receive(); entries != nil || err != nil {
		t.Errorf("of nothing: %v, %v", entries, err)
	}
}

// The limit for a reply counts from when it is asked for, not from when the
// command was sent: the caller may have been busy for longer than that.
func TestReceiveOutlivesTheLimitOfTheSend(t *testing.T) {
	t.Parallel()
	var h hurry
	l := openAt(t, Config{URL: redistest.Start(t).URL(), Dialer: h.dial}).Log(feed(t))
	fill(t, l, 1, 2)
	createGroup(t, l, "g", Head())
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
	createGroup(t, l, "g", Head())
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

// Acknowledgements follow an entry that a trim has moved to the late stream.
func TestAcksFollowATrim(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 4)
	createGroup(t, l, "g", Head())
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
	if left, err := l.Pending(t.Context(), "g", evtid.ID{}, 10, "", 0); err != nil || len(left) != 0 {
		t.Fatalf("left pending: %v, %v", left, err)
	}
}

// What a broken connection has not confirmed is handed to the next one.
func TestUnconfirmedAcks(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 3)
	createGroup(t, l, "g", Head())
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
