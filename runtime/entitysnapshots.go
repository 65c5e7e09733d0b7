package runtime

import (
	"context"
	"time"

	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
)

// snapshotArchiveTimeout limits how long a snapshot delays the calls of its entity while the archive is failing.
const snapshotArchiveTimeout = 5 * time.Second

// snapshotStore returns nil if entity snapshots are stored in Redis.
func (rt *Runtime) snapshotStore() *snapshotstore.Store {
	if owner, ok := rt.host.(snapshotstore.Owner); ok {
		return owner.Snapshots()
	}
	return nil
}

// entitySnapshots is the place where the entities of a stream store their snapshots.
type entitySnapshots interface {
	entitylog.Snapshots
	// erasures returns [entitylog.Removals.Erasures].
	erasures(ctx context.Context) (string, error)
}

func newEntitySnapshots(s *Stream) entitySnapshots {
	if store := s.rt.snapshotStore(); store != nil {
		return diskSnapshots{stream: s, store: store}
	}
	return redisSnapshots{stream: s}
}

type redisSnapshots struct{ stream *Stream }

func (r redisSnapshots) erasures(ctx context.Context) (string, error) {
	return r.stream.redis.Erasures(ctx)
}

func (r redisSnapshots) Snapshot(ctx context.Context, key string) ([]byte, error) {
	return r.stream.redis.Snapshot(ctx, key)
}

func (r redisSnapshots) SetSnapshot(ctx context.Context, key string, s entitylog.Snapshot) error {
	return r.stream.redis.SetSnapshot(ctx, key, s.Data, s.Erasures, s.TTL)
}

type diskSnapshots struct {
	stream *Stream
	store  *snapshotstore.Store
}

func (d diskSnapshots) erasures(context.Context) (string, error) {
	return d.store.Generation(d.stream.name), nil
}

func (d diskSnapshots) Snapshot(_ context.Context, key string) ([]byte, error) {
	data, err := d.store.Get(d.stream.name, key)
	if err != nil {
		d.stream.rt.cfg.Logger.Warn("cannot read entity snapshot, replaying all events", "stream", d.stream.name, "err", err)
	}
	return data, nil
}

// SetSnapshot waits for the archive even without [Commit] durability, because the file would
// survive a crash that loses the unarchived records.
func (d diskSnapshots) SetSnapshot(ctx context.Context, key string, s entitylog.Snapshot) error {
	ctx, cancel := context.WithTimeout(ctx, snapshotArchiveTimeout)
	defer cancel()
	if err := d.stream.WaitArchived(ctx, s.Last); err != nil {
		return err
	}
	return d.store.Put(d.stream.name, key, s.Erasures, s.First, s.Data)
}
