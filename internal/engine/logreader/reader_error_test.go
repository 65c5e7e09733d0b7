package logreader_test

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestErrorEndsReadAtItsPosition(t *testing.T) {
	boom := errors.New("boom")
	fail := func(step archivetest.Step, nth int) archivetest.Hook {
		return func(_ context.Context, at archivetest.Step) error {
			if at == step {
				nth--
				if nth == 0 {
					return boom
				}
			}
			return nil
		}
	}
	tests := map[string]struct {
		window evtlog.Window
		live   archivetest.Hook
		arch   archivetest.Hook
		want   string
	}{
		"newest id":           {window: evtlog.Window{}, live: fail(archivetest.BeforeInfo, 1)},
		"first page":          {window: evtlog.Window{}, live: fail(archivetest.BeforeRange, 1)},
		"its watermark":       {window: evtlog.Window{}, live: fail(archivetest.BeforePublished, 1)},
		"archive":             {window: evtlog.Window{}, arch: fail(archivetest.BeforeRead, 1)},
		"second record":       {window: evtlog.Window{}, arch: fail(archivetest.BeforeRecord, 2), want: "a1"},
		"page above archive":  {window: evtlog.Window{}, live: fail(archivetest.BeforeRange, 2), want: "a1 a2 a3"},
		"last page":           {window: evtlog.Window{}, live: fail(archivetest.BeforeRange, 3), want: "a1 a2 a3 l4 l5"},
		"page downwards":      {window: evtlog.Window{Reverse: true}, live: fail(archivetest.BeforeReverse, 2), want: "l6 l5"},
		"watermark downwards": {window: evtlog.Window{Reverse: true}, live: fail(archivetest.BeforePublished, 2), want: "l6 l5"},
		"archive downwards":   {window: evtlog.Window{Reverse: true}, arch: fail(archivetest.BeforeRecord, 2), want: "l6 l5 l4 a3"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 6, 3, 3)
			w.live.SetHook(tt.live)
			w.arch.SetHook(tt.arch)
			got, err := numbers(w.reader(2).Read(t.Context(), tt.window))
			if got != tt.want || !errors.Is(err, boom) || !strings.Contains(err.Error(), feed.String()) {
				t.Errorf("got %q, %v; want %q and the cause with the stream's name", got, err, tt.want)
			}
		})
	}
	t.Run("watermark", func(t *testing.T) {
		w := newWorld(t, 6, 3, 3)
		w.live.DropPublished()
		w.arch.SetHook(fail(archivetest.BeforeWatermark, 1))
		for _, reverse := range []bool{false, true} {
			got, err := numbers(w.reader(9).Read(t.Context(), evtlog.Window{Reverse: reverse}))
			if reverse == (err != nil) {
				t.Errorf("reverse %t: got %q, %v", reverse, got, err)
			}
		}
	})
}

func TestContextEndsTheRead(t *testing.T) {
	why := errors.New("the page was closed")
	for _, reverse := range []bool{false, true} {
		for leave := range 6 {
			w := newWorld(t, 6, 3, 3)
			ctx, cancel := context.WithCancelCause(t.Context())
			n, err := 0, error(nil)
			if leave == 0 {
				cancel(why)
			}
			for _, err = range w.reader(1).Read(ctx, evtlog.Window{Reverse: reverse}) {
				if err != nil {
					break
				}
				n++
				if n == leave {
					cancel(why)
				}
			}
			if n != leave || !errors.Is(err, context.Canceled) {
				t.Errorf("reverse %t: context ended after %d records: %d records and %v", reverse, leave, n, err)
			}
			cancel(nil)
		}
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	w := newWorld(t, 3, 1, 1)
	w.live.SetHook(during(archivetest.AfterRead, 1, func() { cancel(why) }))
	if got, err := numbers(w.reader(1).Read(ctx, evtlog.Window{After: number(1), To: number(3)})); got != "l2" || !errors.Is(err, why) {
		t.Errorf("got %q, %v; want the cause", got, err)
	}
}

// released counts the archive reads that were begun and not left.
type released struct {
	archive.Archive
	open int
}

func (a *released) Read(ctx context.Context, s evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		a.open++
		defer func() { a.open-- }()
		a.Archive.Read(ctx, s, r)(yield)
	}
}

func TestBreakReleasesTheArchive(t *testing.T) {
	for _, window := range []evtlog.Window{{}, {Limit: 2}, {Reverse: true}, {Reverse: true, Limit: 5}} {
		for leave := 1; leave <= 6; leave++ {
			w := newWorld(t, 6, 3, 3)
			counted := &released{Archive: w.arch}
			n := 0
			for range logreader.New(feed, &w.live, &w.live, counted).Read(t.Context(), window) {
				n++
				if n == leave {
					break
				}
			}
			if counted.open != 0 {
				t.Errorf("%+v left after %d records: %d archive reads still open", window, leave, counted.open)
			}
		}
	}
}

// A read waits for a node that has not reached the watermark. Without the wait it would skip
// records.
func TestReadWaitsForAFollowerThatIsBehind(t *testing.T) {
	for _, reverse := range []bool{false, true} {
		w := newWorld(t, 6, 4, 4)
		follower := archivetest.NewFollower(w.arch)
		follower.Apply(feed, number(2))
		r := logreader.New(feed, &w.live, &w.live, follower)
		type reply struct {
			got string
			err error
		}
		reading, done := make(chan struct{}), make(chan reply, 1)
		w.arch.SetHook(during(archivetest.BeforeRead, 1, func() { close(reading) }))
		go func() {
			got, err := numbers(r.Read(t.Context(), evtlog.Window{Reverse: reverse}))
			done <- reply{got, err}
		}()
		<-reading
		follower.Apply(feed, number(3))
		follower.Apply(feed, number(4))
		want := "a1 a2 a3 a4 l5 l6"
		if reverse {
			want = "l6 l5 a4 a3 a2 a1"
		}
		if a := <-done; a.err != nil || a.got != want {
			t.Errorf("reverse %t: got %q, %v; want %q", reverse, a.got, a.err, want)
		}
	}
	w := newWorld(t, 6, 4, 4)
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	got, err := numbers(logreader.New(feed, &w.live, &w.live, archivetest.NewFollower(w.arch)).Read(ctx, evtlog.Window{To: number(6)}))
	if got != "" || !errors.Is(err, archive.ErrBehind) && !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a follower that never applies: got %q, %v", got, err)
	}
}

func TestDeletedRecords(t *testing.T) {
	w := newWorld(t, 6, 4, 4)
	if err := w.arch.Drop(t.Context(), feed, archive.Floor{Deleted: number(3)}); err != nil {
		t.Fatal(err)
	}
	for window, want := range map[evtlog.Window]string{
		{}: "a4 l5 l6", {Reverse: true}: "l6 l5 a4", {After: number(1)}: "", {After: number(1), Reverse: true}: "l6 l5 a4",
	} {
		got, err := numbers(w.reader(2).Read(t.Context(), window))
		if gap := tier.AsGap(err); got != want || (err == nil) != window.After.IsZero() || err != nil && (gap == nil || gap.To != number(3)) {
			t.Errorf("%+v: got %q, %v; want %q", window, got, err, want)
		}
	}
	if got, err := numbers(w.reader(2).ReadKey(t.Context(), "other", evtlog.Window{})); got != "" || err != nil {
		t.Errorf("another key: got %q, %v", got, err)
	}
}
