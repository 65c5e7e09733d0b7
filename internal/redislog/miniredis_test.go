package redislog

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/standin"
)

// The stand-in serves demonstrations. What is tested here is that everything
// works on it, and where it knows less the reply says so.

func miniLog(t *testing.T) *Log {
	t.Helper()
	m, err := standin.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	return openAt(t, Config{URL: m.URL()}).Log(feed(t))
}

func TestMiniredisStream(t *testing.T) {
	t.Parallel()
	l := miniLog(t)
	if last, err := l.Last(t.Context()); err != nil || !last.IsZero() {
		t.Fatalf("%v, %v", last, err)
	}
	if info, err := l.Info(t.Context()); err != nil || info.Exists {
		t.Fatalf("%+v, %v", info, err)
	}
	fill(t, l, 1, 9)
	if last, err := l.Last(t.Context()); err != nil || last != at(9) {
		t.Fatalf("%v, %v", last, err)
	}
	if info, err := l.Info(t.Context()); err != nil || info.Length != 9 || info.First != at(1) || info.Newest != at(9) || info.Last != at(9) {
		t.Fatalf("%+v, %v", info, err)
	}
	page, watermark, err := l.Page(t.Context(), at(2), at(5), 10)
	if err != nil || !watermark.IsZero() {
		t.Fatalf("%v, %v", watermark, err)
	}
	wantIDs(t, recordIDs(page), 3, 4, 5)
	page, err = l.PageBefore(t.Context(), evtid.ID{}, evtid.Max, 2)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page), 9, 8)
	w := writerOf(t, l)
	found, err := w.Lookup(at(4))
	if err != nil || found.Found[0].ID != at(4) || found.Top != at(9) {
		t.Fatalf("%+v, %v", found, err)
	}
	if err := appendOne(w, 9); !errors.Is(err, evtlog.ErrNonMonotonic) {
		t.Fatalf("again: %v", err)
	}
	if list, err := l.c.Servers(t.Context()); err != nil || len(list) != 1 || list[0].Version != "" || len(list[0].Warnings) != 0 {
		t.Fatalf("%+v, %v", list, err)
	}
	if names, err := l.c.Streams(t.Context(), "cm"); err != nil || fmt.Sprint(names) != "[cm/feed]" {
		t.Fatalf("%v, %v", names, err)
	}
	if res, err := l.TrimThrough(t.Context(), at(5), evtid.ID{}); err != nil || res.Removed != 5 {
		t.Fatalf("%+v, %v", res, err)
	}
}

func TestMiniredisAnnouncements(t *testing.T) {
	t.Parallel()
	l := miniLog(t)
	s := subscribe(t, l.c)
	pinged := redis.PubSubConn{Conn: writerOf(t, l).conn}
	_, _, _ = pinged.Subscribe("c"), pinged.Receive(), pinged.Ping("")
	if reply := pinged.Receive(); reply != (redis.Pong{}) {
		t.Fatalf("the ping of a subscription: %v", reply)
	}
	w := writerOf(t, l)
	w.Append(at(1), nil)
	w.Publish([]byte("hello"))
	w.Wait(0, time.Millisecond)
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := w.ReceiveAppend(at(1)); err != nil {
		t.Fatal(err)
	}
	for _, want := range []int64{1, 0} {
		if n, err := w.ReceiveInt(); err != nil || n != want {
			t.Fatalf("%d, %v", n, err)
		}
	}
	if got, err := s.Receive(t.Context()); err != nil || string(got) != "hello" {
		t.Fatalf("%q, %v", got, err)
	}
	// This comes last: it closes the subscription, which the server counts until it notices.
	if _, err := s.Receive(within(t, time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("silence: %v", err)
	}
}

func TestMiniredisMadeButNeverWritten(t *testing.T) {
	t.Parallel()
	l := miniLog(t)
	if _, err := l.CreateGroup(t.Context(), "g", Head()); err != nil {
		t.Fatal(err)
	}
	if last, err := l.Last(t.Context()); err != nil || !last.IsZero() {
		t.Fatalf("%v, %v", last, err)
	}
	if info, err := l.Info(t.Context()); err != nil || !info.Exists || info.Length != 0 {
		t.Fatalf("%+v, %v", info, err)
	}
}

func TestMiniredisLateGroup(t *testing.T) {
	t.Parallel()
	l := miniLog(t)
	createGroup(t, l, "g", Head())
	fill(t, l, 1, 9)
	old, _, err := l.Page(t.Context(), evtid.ID{}, at(6), 10)
	if err != nil {
		t.Fatal(err)
	}
	trim(t, l, 6)
	if done, err := l.Fill(t.Context(), lateGroup(t, l), old); err != nil || !done {
		t.Fatalf("fill: %v, %v", done, err)
	}
	m := readerOf(t, l, "g", "m")
	entries, err := m.ReadNew(10, 0)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 1, 2, 3, 4, 5, 6)
	if done, err := l.Return(t.Context(), lateGroup(t, l), at(6)); err != nil || !done {
		t.Fatalf("return: %v, %v", done, err)
	}
	if entries, err = m.ReadNew(10, 0); err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 7, 8, 9)
}

// The stand-in counts deliveries as Redis does. Otherwise records become dead letters too early.
func TestMiniredisCountsDeliveries(t *testing.T) {
	t.Parallel()
	l := miniLog(t)
	createGroup(t, l, "g", Head())
	fill(t, l, 1, 4)
	m := readerOf(t, l, "g", "m")
	if _, err := m.ReadNew(10, 0); err != nil {
		t.Fatal(err)
	}
	wantCounts := func(after, want string) {
		t.Helper()
		pending, err := l.Pending(t.Context(), "g", evtid.ID{}, 10, "", 0)
		got := ""
		for _, e := range pending {
			got += fmt.Sprint(e.Consumer, e.Attempts, " ")
		}
		if err != nil || got != want {
			t.Errorf("after %s: %q, %v; want %q", after, got, err, want)
		}
	}
	entries, err := m.ReadPending(false, at(1), 2)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, idsOf(entries), 2, 3)
	wantCounts("a read of two pending entries", "m1 m2 m2 m1 ")
	if entries, err := m.ReadPending(false, at(4), 2); err != nil || len(entries) != 0 {
		t.Errorf("behind the last one: %v, %v", entries, err)
	}
	for i, cursor := range []*ClaimCursor{{}, {KeepTrimmed: true}} {
		id := at(1)
		if i == 1 {
			id = at(4)
		}
		if err := l.Release(t.Context(), "g", "m", []evtid.ID{id}, 2*time.Hour); err != nil {
			t.Fatal(err)
		}
		claimed, _, err := l.ClaimIdle(t.Context(), "g", "peer", time.Hour, cursor, 10)
		if err != nil || len(claimed) != 1 || claimed[0].ID != id {
			t.Fatalf("claimed %v, %v; want %s", claimed, err, id)
		}
	}
	wantCounts("two releases and claims", "peer0 m2 m2 peer0 ")
	if _, err := readerOf(t, l, "other", "m").ReadPending(false, evtid.ID{}, 1); !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("without a group: %v", err)
	}
}
