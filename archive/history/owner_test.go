package history

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestASecondArchiveChangesNoObject(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*world){
		"it has the same ids":      func(*world) {},
		"its records have expired": func(w *world) { check(w.Drop(w.ctx, stream, archive.Floor{Deleted: id(130)})) },
		"it had another bucket": func(w *world) {
			check(must(New(w.local, Config{Bucket: w.t.TempDir()})).tend(w.ctx, stream, id(140), evtid.ID{}))
			_, err := w.Restore(w.ctx, stream)
			w.fails(err, "restore into an empty one")
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.add(1, 120)
			check(w.Tend(w.ctx, stream))
			second := &world{t: t, ctx: w.ctx, Archive: w.over(archivetest.NewMemory())}
			second.add(1, 140)
			prepare(second)
			objects, dropped := must(w.listAll(w.ctx, stream)), second.floor().Dropped

			w.fails(second.Tend(w.ctx, stream), "another archive's")
			_, err := second.Erase(w.ctx, stream, "k3")
			w.fails(err, "another archive's")
			if !slices.Equal(objects, must(w.listAll(w.ctx, stream))) || second.floor().Dropped != dropped {
				t.Fatal("objects have changed, or records were dropped")
			}
			w.add(121, 125)
			check(w.Tend(w.ctx, stream))
			w.whole()
		})
	}
}

// The archive has dropped nothing yet, so it could fill the wrong bucket.
func TestErasureRejectsAWrongEmptyBucket(t *testing.T) {
	w := newWorld(t)
	w.add(1, 120)
	check(w.tend(w.ctx, stream, id(120), evtid.ID{}))
	wrong := must(New(w.local, Config{Bucket: t.TempDir()}))
	for _, keys := range [][]string{{"k3"}, nil} { // a deletion checks its bucket without keys
		_, err := wrong.Erase(w.ctx, stream, keys...)
		w.fails(err, "give the bucket that your programs use")
	}
	if len(must(wrong.listAll(w.ctx, stream))) > 0 || !w.floor().Dropped.IsZero() {
		t.Fatal("records have moved to the wrong bucket")
	}
	w.whole()

	check(wrong.Tend(w.ctx, stream)) // the programs have changed to it
	if must(wrong.Erase(w.ctx, stream, "k3")) == 0 {
		t.Error("nothing was erased")
	}
}
