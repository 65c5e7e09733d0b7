package entity

import (
	"context"
	"fmt"
	"net/url"
	"sync"
	"sync/atomic"

	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// snapshotPolicy contains what the entities of a stream share about their snapshots.
type snapshotPolicy struct {
	// version identifies the code and the state's type. Each snapshot of that version begins with prefix.
	version, prefix string
	// unsuitable is the reason why the state's type allows no snapshots, or nil.
	unsuitable error

	// Nobody has asked for snapshots, so a state that allows none is logged once, and so is each series of failed writes.
	explained sync.Once
	failing   atomic.Bool
}

func newSnapshotPolicy(label string, state shape) *snapshotPolicy {
	version := url.QueryEscape(label) + " " + state.hash // contains nothing that JSON would escape
	p := &snapshotPolicy{version: version, prefix: `{"version":"` + version + `"`}
	if state.lostField != "" {
		p.unsuitable = fmt.Errorf("JSON would lose %s; use exported fields of concrete types, wrap a protobuf message in entity.Proto, or add MarshalJSON and UnmarshalJSON", state.lostField)
	}
	return p
}

// isSnapshotDue reports whether the next rebuild would replay many events, or read the bucket. The latter
// does not count for a background call, because a scan would otherwise save every key of the stream. Nor
// does it count for a finished key, which is usually loaded only in order to be removed.
func (h *history[S, E]) isSnapshotDue(t *turn[S, E], finished bool) bool {
	unsaved := h.count - h.snapshotAt
	onlyBackground := len(t.calls) == 1 && t.calls[0].background
	return unsaved >= snapshotEvery || unsaved > 0 && h.usedBucket.Load() && !onlyBackground && !finished
}

// saveSnapshotIfDue logs failures instead of returning them, because snapshots are optional.
func (h *history[S, E]) saveSnapshotIfDue(t *turn[S, E], finished bool) {
	if !h.isSnapshotDue(t, finished) {
		return
	}
	h.saveSnapshot(t.ctx)
	if t.ctx.Err() == nil { // otherwise the next turn tries again
		h.snapshotAt = h.count
		h.usedBucket.Store(false)
	}
}

func (h *history[S, E]) saveSnapshot(ctx context.Context) {
	data, err := h.snapshotData()
	if err != nil {
		h.snapshots.explained.Do(func() {
			h.log.Logger().Info("entity state allows no snapshot, so rebuilds replay all events", "stream", h.log.Name(), "key", h.key, "reason", err)
		})
		return
	}
	err = h.log.SetSnapshot(ctx, h.key, entitylog.Snapshot{Data: data, Last: h.last, Erasures: h.checkedRemovals.Erasures, TTL: snapshotTTL})
	if ctx.Err() != nil {
		return
	}
	wasFailing := h.snapshots.failing.Swap(err != nil)
	if err != nil && !wasFailing {
		h.log.Logger().Warn("cannot store entity snapshot", "stream", h.log.Name(), "key", h.key, "err", err)
	}
}

func (h *history[S, E]) snapshotData() (data string, err error) {
	if h.snapshots.unsuitable != nil {
		return "", h.snapshots.unsuitable
	}
	err = supervise.Catch(func() (err error) { // the state may have its own JSON methods
		data, err = encodeSnapshot(h.version, h.snapshots.version)
		return err
	})
	return data, err
}

// removeOldSnapshots removes the snapshots of other versions. It always returns nil, because they only occupy space.
func (es *Entities[S, E]) removeOldSnapshots(ctx context.Context) error {
	err := es.log.RemoveOtherSnapshots(ctx, es.snapshots.prefix)
	if err != nil && ctx.Err() == nil {
		es.log.Logger().Warn("cannot remove the entity snapshots of other versions", "stream", es.log.Name(), "err", err)
	}
	return nil
}
