package entity

import (
	"context"
	"time"

	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
)

// snapshotArchiveTimeout limits how long a snapshot delays the calls of its entity while the archive is failing.
const snapshotArchiveTimeout = 5 * time.Second

// snapshotStorage is the place where the entities of a stream store their snapshots.
type snapshotStorage interface {
	entitylog.Snapshots
	// erasures returns [entitylog.Removals.Erasures].
	erasures(ctx context.Context) (string, error)
}

func newSnapshotStorage(s *entitylog.Parts) snapshotStorage {
	if s.Snapshots != nil {
		return diskSnapshots{stream: s, store: s.Snapshots}
	}
	return redisSnapshots{stream: s}
}

type redisSnapshots struct{ stream *entitylog.Parts }

func (r redisSnapshots) erasures(ctx context.Context) (string, error) {
	return r.stream.Redis.Erasures(ctx)
}

func (r redisSnapshots) Snapshot(ctx context.Context, key string) ([]byte, error) {
	return r.stream.Redis.Snapshots().Get(ctx, key)
}

func (r redisSnapshots) SetSnapshot(ctx context.Context, key string, s entitylog.Snapshot) error {
	return r.stream.Redis.Snapshots().Set(ctx, key, s.Data, s.Erasures, s.TTL)
}

// RemoveOtherSnapshots does nothing, because another release may still be running. New snapshots displace old ones.
func (redisSnapshots) RemoveOtherSnapshots(context.Context, string) error { return nil }

type diskSnapshots struct {
	stream *entitylog.Parts
	store  *snapshotstore.Store
}

func (d diskSnapshots) erasures(context.Context) (string, error) {
	return d.store.Generation(d.stream.Name), nil
}

func (d diskSnapshots) Snapshot(_ context.Context, key string) ([]byte, error) {
	data, err := d.store.Get(d.stream.Name, key)
	if err != nil {
		d.stream.Logger.Warn("cannot read entity snapshot, replaying all events", "stream", d.stream.Name, "err", err)
	}
	return data, nil
}

func (d diskSnapshots) RemoveOtherSnapshots(ctx context.Context, prefix string) error {
	return d.store.RemoveOthers(ctx, d.stream.Name, prefix)
}

// SetSnapshot waits for the archive even without Commit durability, because the file would
// survive a crash that loses the unarchived records.
func (d diskSnapshots) SetSnapshot(ctx context.Context, key string, s entitylog.Snapshot) error {
	ctx, cancel := context.WithTimeout(ctx, snapshotArchiveTimeout)
	defer cancel()
	if err := d.stream.Waiters.AwaitOne(ctx, s.Last); err != nil {
		return err
	}
	return d.store.Put(d.stream.Name, key, s.Erasures, s.Data)
}
