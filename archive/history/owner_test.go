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
