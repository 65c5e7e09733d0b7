package entity

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/evtlog/evtlog"
)

// A snapshot is a cache: one string in Redis for a key. Its loss costs a rebuild, and nothing else. Like the
// state in memory, it is void once its first or its last record has left the log.
const (
	snapshotEvery    = 1000 // events
	snapshotLife     = 30 * 24 * time.Hour
	maxSnapshotBytes = 1 << 20
)

var (
	errStateChanged = errors.New("JSON does not restore the state exactly; look for omitempty on an empty map or slice, a time that is not in UTC, or two fields with one name")
	errStateShares  = errors.New("two pointers, slices or maps of the state lead to one part, and JSON would make two of it; keep an index or a name instead")
)

// snapshot is the stored form of a version. docs/formats/wire.md describes it.
type snapshot[S any] struct {
	Version string    `json:"version"`
	Count   int64     `json:"count"`
	First   evtlog.ID `json:"first"`
	Last    evtlog.ID `json:"last"`
	State   S         `json:"state"`
}

// loadSnapshot takes the key's snapshot as the state, if it has one of this version.
func (h *history[S, E]) loadSnapshot(ctx context.Context) error {
	if h.cfg.Snapshot == "" {
		return nil
	}
	data, err := h.log.Snapshot(ctx, h.key)
	if err != nil {
		return err
	}
	if v, ok := decodeSnapshot[S](data, h.snapshotVersion); ok {
		h.version, h.snapshotAt = v, v.count
	}
	return nil
}

func decodeSnapshot[S any](data []byte, wanted string) (v version[S], ok bool) {
	var s snapshot[S]
	if err := json.Unmarshal(data, &s); err != nil || s.Version != wanted {
		return v, false
	}
	return version[S]{state: s.State, count: s.Count, first: s.First, last: s.Last}, true
}

// encodeSnapshot returns the snapshot of v. It fails unless that decodes to the same state.
func encodeSnapshot[S any](v version[S], name string) (string, error) {
	record, err := evtlog.Marshal(snapshot[S]{Version: name, Count: v.count, First: v.first, Last: v.last, State: v.state})
	if err != nil {
		return "", err
	}
	data := record[0]
	if len(data.Value) > maxSnapshotBytes {
		return "", fmt.Errorf("it has %d bytes, and the limit is %d; keep less in the state", len(data.Value), maxSnapshotBytes)
	}
	decoded, ok := decodeSnapshot[S]([]byte(data.Value), name)
	if !ok || !reflect.DeepEqual(decoded.state, v.state) {
		return "", errStateChanged
	}
	if sharesParts(v.state) {
		return "", errStateShares
	}
	return data.Value, nil
}

// saveSnapshotIfDue stores a snapshot after snapshotEvery events. A failure is only logged.
func (h *history[S, E]) saveSnapshotIfDue(ctx context.Context) {
	if h.cfg.Snapshot == "" || h.count-h.snapshotAt < snapshotEvery {
		return
	}
	err := h.saveSnapshot(ctx)
	if ctx.Err() != nil { // the next turn tries again
		return
	}
	if err != nil {
		h.log.Logger().Warn("entity has stored no snapshot", "stream", h.log.Name(), "key", h.key, "error", err)
	}
	h.snapshotAt = h.count
}

func (h *history[S, E]) saveSnapshot(ctx context.Context) error {
	life := lifeOfSnapshot(time.Since(h.first.Time()), h.log.Expire())
	if life < time.Millisecond {
		return nil
	}
	data, err := encodeSnapshot(h.version, h.snapshotVersion)
	if err != nil {
		return err
	}
	return h.log.SetSnapshot(ctx, h.key, data, h.checked.Erasures, life)
}

// lifeOfSnapshot returns how long to keep a snapshot whose first record has an age. It ends before that record expires.
func lifeOfSnapshot(age, expire time.Duration) time.Duration {
	if expire == 0 {
		return snapshotLife
	}
	return min(snapshotLife, expire-max(age, 0))
}
