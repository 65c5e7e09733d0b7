package positions

import "context"

// The entity mark says that a stream belongs to entities. Like the pause of a group, the mark is changed
// in Redis, copied into each snapshot, and restored by a recovery. A process without the archive can
// therefore set the mark too.

// HasEntityMark reports whether the stream is marked. It reads the archive only if Redis may have lost
// the mark, and changes nothing.
func (k *Keeper) HasEntityMark(ctx context.Context) (bool, error) {
	state, err := k.cfg.Log.Epoch().State(ctx)
	if err != nil {
		return false, err
	}
	marked, err := k.cfg.Log.HasEntityMark(ctx)
	if err != nil {
		return false, err
	}
	if marked || state.Ready() {
		return marked, nil
	}
	id, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil {
		return false, err
	}
	s, err := k.readSnapshot(ctx, id)
	return s.Entities, err
}

// SetEntityMark sets or removes the mark in Redis and in the archive, and creates the stream if necessary.
func (k *Keeper) SetEntityMark(ctx context.Context, marked bool) error {
	for {
		state, err := k.cfg.Recovery().Await(ctx)
		if err != nil {
			return err
		}
		if err := k.cfg.Log.SetEntityMark(ctx, marked); err != nil {
			return err
		}
		got, err := k.sync(ctx, storeChanges)
		if err != nil {
			return err
		}
		if got.epoch == state.Epoch {
			return nil
		}
	}
}
