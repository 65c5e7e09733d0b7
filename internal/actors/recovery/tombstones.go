package recovery

import (
	"context"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// An older copy of Redis can equal the archive above the published watermark, and still contain records
// that were erased since. Redis therefore stores the newest tombstone whose records it has removed, and
// is rolled back if the archive has settled a newer one.

// openTombstones must be called after the epoch has begun. An erasure that begins later publishes its own version.
func (p *procedure) openTombstones(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	p.tombstones, err = tombstone.Open(ctx, p.cfg.Archive, p.stream)
	if err != nil {
		return &RequestError{"read the tombstones from the archive", err}
	}
	return nil
}

func (p *procedure) hasMissedErasure() bool {
	return !p.state.Ready() && p.state.Purged.Less(p.tombstones.Settled)
}

// applyTombstones repeats the erasures that Redis has missed, and publishes the version of the tombstones.
func (p *procedure) applyTombstones(ctx context.Context) error {
	neverErased := p.tombstones.Version.IsZero() && p.state.Tombstones.IsZero()
	if neverErased || p.state.Ready() {
		return nil
	}
	if p.hasMissedErasure() {
		if err := p.purgeRevived(ctx); err != nil {
			return err
		}
	}
	// An erasure that is about to settle may already have raised Purged.
	purged := evtid.Later(p.tombstones.Settled, evtid.Earlier(p.state.Purged, p.tombstones.Newest))
	return p.log.Epoch().PublishTombstones(ctx, p.state, p.tombstones.Version, purged)
}

// purgeRevived reads no tombstone if Redis has come back empty, so that they do not slow down a restart.
func (p *procedure) purgeRevived(ctx context.Context) error {
	oldest, _, err := p.log.Page(ctx, evtid.ID{}, p.tombstones.Newest, 1)
	if err != nil {
		return err
	}
	if len(oldest) == 0 && p.state.Published.IsZero() {
		return nil
	}
	erased, err := p.tombstones.After(ctx, p.state.Purged)
	if err != nil {
		return &RequestError{"read the tombstones from the archive", err}
	}
	return p.cfg.PurgeRevived(ctx, p.state, erased)
}

// PublishTombstones makes the stream reject the appends of entities that have not seen this version of the
// tombstones. When it returns, all appends that were accepted earlier are in Redis or in the archive.
func (r *Recoverer) PublishTombstones(ctx context.Context, in redislog.State, version evtid.ID) error {
	if r.cfg.ExcludeWriter != nil {
		resume, err := r.cfg.ExcludeWriter(ctx, r.stream)
		if err != nil {
			return err
		}
		defer resume()
	}
	return r.log.Epoch().PublishTombstones(ctx, in, version, evtid.ID{})
}

// EndedWindows returns an ID up to which the idempotency windows of all records have ended.
func (r *Recoverer) EndedWindows(ctx context.Context) (evtid.ID, error) {
	stored, err := r.cfg.Snapshots.Stored(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	now, err := r.log.Time(ctx)
	w := windows{length: stored.Settings.Window, backlogs: stored.Backlogs, now: now}
	return w.open(redislog.Span{}).After, err
}
