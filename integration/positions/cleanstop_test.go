package positions_test

import (
	"context"
	"iter"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// stalledTrimCheck is an archive that keeps the archiver from saving its first checkpoint after a wipe. The
// check for foreign trims, which precedes a checkpoint, reads the archive backward. That read fails until a
// new record is archived, then blocks once until it is cancelled, and works afterwards.
type stalledTrimCheck struct {
	archive.Archive
	oldWatermark evtid.ID
	stalled      atomic.Bool
}

func (a *stalledTrimCheck) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	if stream != name || !r.Reverse || a.stalled.Load() {
		return a.Archive.Read(ctx, stream, r)
	}
	if a.oldWatermark.Less(r.AtLeast) {
		a.stalled.Store(true)
		<-ctx.Done()
	}
	return func(yield func(evtlog.Record, error) bool) { yield(evtlog.Record{}, errAway) }
}

func TestAStopBeforeTheFirstCheckpointStoresTheWholePosition(t *testing.T) {
	w := newWorld(t)
	p, old := finished(w, 1)
	p.stop()
	w.wipe()

	store := &stalledTrimCheck{Archive: w.store, oldWatermark: old[0]}
	p = w.open(runtime.StreamConfig{Name: name, Archive: store})
	h, ids := &handler{}, p.add(1)
	p.consume(h, plain)
	wait.For(t, "the record to be handled and archived", func() bool { return h.has(ids) && store.stalled.Load() })
	p.stop()

	w.wipe()
	w.start().expect(plain)
}
