package redislog

import (
	"errors"
	"testing"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// publish archives and publishes everything through a record, as a keeper does.
func publish(t *testing.T, l *Log, prev evtid.ID, through int) {
	t.Helper()
	run, err := l.ReadRun(t.Context(), prev, 1000)
	if err != nil {
		t.Fatal(err)
	}
	if ok, err := l.Publish(t.Context(), run, prev, at(through)); err != nil || !ok {
		t.Fatalf("publish %d: %v, %v", through, ok, err)
	}
}

// Redis comes back without 4 to 6, which are archived. What was read from it before is not
// published, and the loss is found although the writer of 6, which got no reply, sent its
// record again.
func TestServerComesBackWithOlderData(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 3)
	createGroup(t, l, "g", Head())
	if _, err := readerOf(t, l, "g", "m").ReadNew(10, 0); err != nil {
		t.Fatal(err)
	}
	publish(t, l, evtid.ID{}, 3)
	srv.Do("SAVE")
	fill(t, l, 4, 6)
	run, err := l.ReadRun(t.Context(), at(3), 10)
	if err != nil || run.server == "" {
		t.Fatal(run, err)
	}
	srv.Kill()
	srv.Restart()
	wait.For(t, "it is back", func() bool { _, err := l.PublishedWatermark(t.Context()); return err == nil })
	fill(t, l, 6, 6)
	if ok, err := l.Publish(t.Context(), run, at(3), at(6)); err != nil || ok {
		t.Fatalf("published what the server does not have: %v", err)
	}
	r, err := l.Compare(t.Context(), at(6))
	if err != nil || r.Published != at(3) || r.Span != (Span{After: at(3), To: at(6)}) {
		t.Fatalf("%+v, %v", r, err)
	}
	if late := lateGroup(t, l); late.Filled != at(3) || late.Trimmed != at(6) {
		t.Fatalf("%+v", late)
	}
	if r, err := l.Compare(t.Context(), at(6)); err != nil || !r.Empty() || r.Published != at(6) {
		t.Fatalf("again: %+v, %v", r, err)
	}
}

// After a FLUSHALL a member creates its group again where it was. The group may read on
// before the loss is found; then it is given what the archive has behind that place.
func TestFlushAll(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 6)
	publish(t, l, evtid.ID{}, 6)
	srv.Do("FLUSHALL")
	fill(t, l, 7, 7)
	createGroup(t, l, "g", AfterID(at(2), evtid.ID{}))
	if entries, err := readerOf(t, l, "g", "m").ReadNew(10, 0); err != nil || len(entries) != 1 {
		t.Fatalf("%v, %v", entries, err)
	}
	if r, err := l.Compare(t.Context(), at(6)); err != nil || !r.Published.IsZero() {
		t.Fatal(r, err)
	}
	if late := lateGroup(t, l); late.Filled != at(2) || late.Trimmed != at(6) {
		t.Fatalf("%+v", late)
	}
}

// A stream that another program archives is not trimmed by a process without its archive.
func TestTrimNeedsTheWatermark(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 9)
	publish(t, l, evtid.ID{}, 5)
	var moved *WatermarkError
	if _, err := l.TrimThrough(t.Context(), at(3), evtid.ID{}); !errors.As(err, &moved) || moved.Published != at(5).String() {
		t.Fatal(err)
	}
	if _, err := l.TrimThrough(t.Context(), at(3), at(4)); !errors.As(err, &moved) || moved.Expected != at(4).String() {
		t.Fatal(err)
	}
	if res, err := l.TrimThrough(t.Context(), at(3), at(5)); err != nil || res.Removed != 3 {
		t.Fatal(res, err)
	}
}
