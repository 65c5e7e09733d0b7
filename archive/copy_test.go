package archive_test

import (
	"errors"
	"reflect"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestCopy(t *testing.T) {
	const stream = evtlog.StreamName("q/s")
	src, dst := archivetest.NewMemory(), archivetest.NewMemory()
	add := func(a archive.Archive, prev evtid.ID, records []evtlog.Record) evtid.ID {
		t.Helper()
		w, err := a.Append(t.Context(), stream, prev, records)
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	copied := 0
	progress := func(n int, _ evtid.ID) { copied = n }
	w := add(src, evtid.ID{}, archivetest.Records(1, 50_000))
	if err := archive.Copy(t.Context(), dst, src, stream, progress); err != nil || copied != 50_000 {
		t.Fatalf("%d copied, %v", copied, err)
	}
	// Once more, after more has come, it copies only that.
	w = add(src, w, archivetest.Records(50_001, 50_010))
	if err := archive.Copy(t.Context(), dst, src, stream, progress); err != nil || copied != 10 {
		t.Fatalf("%d copied, %v", copied, err)
	}
	if got, err := dst.Watermark(t.Context(), stream); err != nil || got != w {
		t.Errorf("the copy ends at %s, not %s: %v", got, w, err)
	}
	// Back into the source there is nothing to copy.
	if err := archive.Copy(t.Context(), src, dst, stream, nil); err != nil {
		t.Error(err)
	}
	other := archivetest.NewMemory()
	changed := archivetest.Records(1, 10)
	changed[9].Fields = append(changed[9].Fields, evtlog.F("other", "history"))
	add(other, evtid.ID{}, changed)
	for _, pair := range [][2]archive.Archive{{other, src}, {src, other}} {
		if err := archive.Copy(t.Context(), pair[0], pair[1], stream, nil); !errors.Is(err, archive.ErrConflict) {
			t.Errorf("a stream that went another way: %v", err)
		}
	}
}

func TestCopyWithAFloor(t *testing.T) {
	const stream = evtlog.StreamName("q/s")
	ctx, id := t.Context(), archivetest.ID
	src, old, empty := archivetest.NewMemory(), archivetest.NewMemory(), archivetest.NewMemory()
	want := archive.Floor{Deleted: id(3), Dropped: id(4), Lost: []archive.Span{{First: id(6).Next(), Last: id(7)}}}
	_, _ = old.Append(ctx, stream, evtid.ID{}, archivetest.Records(1, 2))
	_, _ = src.Append(ctx, stream, evtid.ID{}, archivetest.Records(1, 6))
	_ = src.Drop(ctx, stream, want)
	_, _ = src.Append(ctx, stream, id(7), archivetest.Records(8, 9))

	copied := 0
	err := archive.Copy(ctx, empty, src, stream, func(n int, _ evtid.ID) { copied = n })
	got, _ := empty.Floor(ctx, stream)
	spans, _ := empty.Spans(ctx, stream, "any", evtid.ID{})
	if err != nil || copied != 4 || !reflect.DeepEqual(got, want) || len(spans) != 1 {
		t.Errorf("into an empty archive: %d records, floor %v, spans %v, %v", copied, got, spans, err)
	}
	err = archive.Copy(ctx, old, src, stream, nil)
	got, _ = old.Floor(ctx, stream)
	if _, dropped := errors.AsType[*archive.FloorError](err); !dropped || !got.Dropped.IsZero() || len(got.Lost) != 1 {
		t.Errorf("into an old backup: floor %v, %v", got, err)
	}
}
