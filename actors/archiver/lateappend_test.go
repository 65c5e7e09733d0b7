package archiver

import (
	"context"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/notice"
)

// delayedArchive gives up on its first append, and stores that run just before the second one.
type delayedArchive struct {
	archive.Archive
	calls int
	first []evtlog.Record
}

func (d *delayedArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	d.calls++
	switch d.calls {
	case 1:
		d.first = records
		return evtid.ID{}, context.Canceled
	case 2:
		if _, err := d.Archive.Append(ctx, stream, prev, d.first); err != nil {
			return evtid.ID{}, err
		}
	}
	return d.Archive.Append(ctx, stream, prev, records)
}

// A stop cancels the append of a run, which the archive then stores during the flush.
func TestCancelledAppendThatArrivesLateSendsNoGroupBack(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := New(Config{Stream: feed, Observer: w.observe}, atOne{w.log}, &delayedArchive{Archive: w.arch})
	w.append(3)
	if err := a.sweep(t.Context()); err == nil {
		t.Fatal("the first append has succeeded")
	}
	w.append(2)
	w.must(a.sweep(t.Context()))
	if rewound := events[notice.Rewound](w); len(rewound) > 0 || len(w.archived()) != 5 {
		t.Fatalf("%d of 5 records are archived, with the events %+v", len(w.archived()), rewound)
	}
	w.check()
}
