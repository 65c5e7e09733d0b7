package redislog

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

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
	b, c := a.c.Log(stream(t, "cm", "b")), a.c.Log(stream(t, "other", "c"))
	fill(t, a, 1, 3)
	fill(t, c, 1, 3)
	w := watcherOf(t, a.c)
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
	w := watcherOf(t, l.c)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- w.Wait(ctx, []Watched{{Log: l}}, time.Minute) }()
	cancel()
	if err := <-done; !errors.Is(err, evtlog.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}

// TestWatcherPassesForeignEntries: an entry at a position that no id can have wakes a
// wait once.
func TestWatcherPassesForeignEntries(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	w := watcherOf(t, l.c)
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

// Redis 7.0 ends a wait with an empty list if the new entry has left the stream at once, as in a rewind.
func TestWatcherAcceptsAnEntryThatIsGone(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	streams := []Watched{{Log: l, After: "5-0"}}
	reply := []any{[]any{[]byte(l.stream.Key()), []any{}}}
	if err := receiveWait(streams, reply); err != nil || !streams[0].Appended || streams[0].After != "5-0" {
		t.Errorf("got %+v, %v; want a wake-up that leaves After as it is", streams[0], err)
	}
}
