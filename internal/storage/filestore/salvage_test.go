package filestore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

func noCopy(archive.Stream, archive.Range) ([]evtlog.Record, error) { return nil, nil }

// salvageAndCompare salvages a damaged copy of original, and checks that each record is either unchanged
// or inside a gap for which its key is still indexed. ok is false if the salvage refused the file.
func salvageAndCompare(t *testing.T, what string, original *Store, damaged, empty []byte) (holes []Hole, ok bool) {
	t.Helper()
	ctx, path := t.Context(), original.Path()+".damaged"
	must(t, os.WriteFile(path, damaged, 0o600))
	must(t, os.WriteFile(path+".new", empty, 0o600))
	rebuilt, err := Open(path + ".new")
	must(t, err)
	defer rebuilt.Close()
	rebuilt.db.NoSync, rebuilt.db.NoGrowSync = true, true
	s, err := OpenSalvage(path)
	if err == nil {
		err = errors.Join(s.CopyTo(ctx, rebuilt, noCopy), s.Close())
	}
	if errors.Is(err, archive.ErrCorrupt) || errors.Is(err, ErrFormat) {
		return nil, false
	}
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
	verify(t, rebuilt)
	streams, err := original.Streams()
	must(t, err)
	for _, want := range streams {
		got, err := rebuilt.WaitForWatermark(ctx, want.Name, id(0))
		must(t, err)
		if got.Watermark != want.Watermark || got.Floor.Deleted != want.Floor.Deleted || got.Floor.Dropped != want.Floor.Dropped {
			t.Fatalf("%s: got %+v, want %+v", what, got, want)
		}
		for r, err := range original.Read(ctx, want.Name, archive.Range{After: want.Floor.Dropped}) {
			must(t, err)
			only := archive.Range{After: r.ID.Prev(), To: r.ID, Key: r.Key()}
			spans, err := rebuilt.Spans(ctx, want.Name, only, 1)
			must(t, err)
			found, err := read(rebuilt, want.Name, only)
			isReported := tier.AsGap(err) != nil && len(spans) == 1 && len(s.Holes) > 0
			if !isReported && !reflect.DeepEqual(found, []evtlog.Record{r}) {
				t.Fatalf("%s: record %s of %s became %v, %v", what, r.ID, want.Name, found, err)
			}
		}
	}
	return s.Holes, true
}

func TestSalvageKeepsEachRecordOrReportsItsLoss(t *testing.T) {
	t.Parallel()
	file, path := smallFile(t), filepath.Join(t.TempDir(), "archive.db")
	must(t, os.WriteFile(path, file, 0o600))
	original := openAt(t, path)
	empty, err := os.ReadFile(open(t).Path())
	must(t, err)

	const stride = 127
	var refused, withLoss int
	for at := 0; at < len(file); at += stride {
		damaged := slices.Clone(file)
		damaged[at] ^= 1 << (at % 8)
		holes, ok := salvageAndCompare(t, fmt.Sprint("byte ", at), original, damaged, empty)
		if len(holes) > 1 {
			t.Errorf("one bit of byte %d cost several blocks: %v", at, holes)
		}
		withLoss += len(holes)
		if !ok {
			refused++
		}
	}
	if withLoss == 0 || refused > len(file)/stride/10 {
		t.Errorf("of %d flipped bits, %d cost a block and %d were refused", len(file)/stride, withLoss, refused)
	}
	withLoss = 0
	for at := 0; at < len(file); at += smallPage {
		damaged := slices.Clone(file)
		clear(damaged[at:][:smallPage])
		holes, _ := salvageAndCompare(t, fmt.Sprint("the page at ", at), original, damaged, empty)
		withLoss += len(holes)
	}
	if withLoss == 0 {
		t.Error("no file with a zeroed page of the log was salvaged")
	}
}
