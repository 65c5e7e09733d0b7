package logreader

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Live is the part of the log that is in Redis. [redislog.Log] implements it, and documents the methods.
type Live interface {
	End(ctx context.Context) (evtid.ID, redislog.State, error)
	ReadPage(ctx context.Context, q redislog.PageQuery) ([]evtlog.Record, redislog.State, error)
	Removed(ctx context.Context) (evtid.ID, error)
}

// Recovery makes Redis agree with the archive. Package recovery implements it, and documents the methods.
type Recovery interface {
	HasArchive(s redislog.State) bool
	AwaitReadable(ctx context.Context) (redislog.State, error)
}

// KnownState returns a state from the newest epoch that the reader has seen, or the zero value. It
// performs no I/O, so only the epoch and the settings are meaningful.
func (r *Reader) KnownState() redislog.State {
	if s := r.known.Load(); s != nil {
		return *s
	}
	return redislog.State{}
}

// inOneEpoch repeats a request to Redis until its result is valid, and waits for recovery in between.
func inOneEpoch[T any](ctx context.Context, r *Reader, request func() (T, redislog.State, error)) (T, redislog.State, error) {
	if r.known.Load() == nil && r.recovery.HasArchive(redislog.State{}) { // saves the first result from being discarded
		if state, err := r.awaitRecovery(ctx); err != nil {
			var none T
			return none, state, err
		}
	}
	for before := r.KnownState(); ; {
		result, after, err := request()
		if err != nil {
			return result, after, err
		}
		if after.Continues(before) || !r.recovery.HasArchive(after) {
			return result, after, nil
		}
		before, err = r.awaitRecovery(ctx)
		if err != nil {
			return result, after, err
		}
		if nothingToRecover := !after.Ready() && !before.Ready(); nothingToRecover {
			return result, before, nil
		}
	}
}

func (r *Reader) awaitRecovery(ctx context.Context) (redislog.State, error) {
	state, err := r.recovery.AwaitReadable(ctx)
	if err == nil {
		r.known.Store(&state)
	}
	return state, err
}

// page returns a valid page from Redis, and the state that was read after it.
func (m *merge) page(q redislog.PageQuery) ([]evtlog.Record, redislog.State, error) {
	page, state, err := inOneEpoch(m.ctx, m.Reader, func() ([]evtlog.Record, redislog.State, error) { return m.live.ReadPage(m.ctx, q) })
	if err != nil {
		return nil, state, m.wrap(err)
	}
	if m.hidesUnarchived(state) && !m.endsAtWatermark {
		return nil, state, errFoundCommit
	}
	if m.arch != nil && state.Published.Less(state.Trimmed) {
		// Either the trim is older than the archive, or someone has deleted the published watermark.
		state.Published, err = m.Watermark(m.ctx)
	}
	return page, state, err
}

// nextPage returns the query for the next page of the read.
func (m *merge) nextPage() redislog.PageQuery {
	return redislog.PageQuery{Key: m.key, Window: evtlog.Window{After: m.after, To: m.to, Limit: min(m.pageSize, m.remaining), Reverse: m.reverse}}
}
