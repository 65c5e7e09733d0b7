package recovery

import (
	"cmp"
	"context"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// This file checks that a process uses the right archive and the stored settings.

// Verify returns the [*WrongArchiveError] or [*SettingsError] that a recovery would return, or an
// error of Redis or the archive. It needs the archive, and changes nothing.
func (r *Recoverer) Verify(ctx context.Context) error {
	state, err := r.log.Epoch().State(ctx)
	if err != nil {
		return err
	}
	_, err = r.checkArchive(ctx, state, r.ownGoal(never))
	return err
}

// VerifyInRedis is the part of [Recoverer.Verify] that works while the archive is unavailable. It
// compares the settings with their copy in Redis, if the stream is ready. Call it when opening the stream.
func (r *Recoverer) VerifyInRedis(ctx context.Context) error {
	state, err := r.log.Epoch().State(ctx)
	if err != nil {
		return err
	}
	r.wasAbsent.Store(!state.Exists)
	if !state.Ready() {
		return nil
	}
	return r.ownGoal(never).checkSettings(r.stream, state.Settings)
}

// SettingsErr returns a [*SettingsError] if the actor has found that another process stored different
// settings after this one opened the stream. It performs no I/O.
func (r *Recoverer) SettingsErr() error {
	observed := r.observed.Load()
	if observed == nil {
		return nil
	}
	return r.ownGoal(never).checkSettings(r.stream, *observed)
}

// checkArchive reads the archive, and returns an error unless it may be used to recover the stream.
// state must have been read before the call, so that the right archive cannot appear to be behind.
func (r *Recoverer) checkArchive(ctx context.Context, state redislog.State, g goal) (archiveState, error) {
	archived, err := r.readArchive(ctx)
	if err != nil {
		return archived, err
	}
	if isOtherArchive(state, archived) || archived.watermark.Less(state.Published) {
		return archived, wrongArchive(r.stream, state, archived)
	}
	if r.cfg.Settings == nil { // only a writer chooses the archive of a stream
		if err := r.checkOverlap(ctx, state, archived); err != nil {
			return archived, err
		}
	}
	r.verified.Store(new(cmp.Or(state.Settings.Archive, archived.Settings.Archive)))
	return archived, g.checkSettings(r.stream, storedSettings(state, archived))
}

// checkOverlap detects another deployment's archive when Redis stores no archive identity, as for a
// stream that was never archived. A recovery with the wrong archive would hide the records in Redis
// up to that archive's watermark. If Redis has such records, checkOverlap therefore requires the archive
// to contain the oldest of them.
func (r *Recoverer) checkOverlap(ctx context.Context, state redislog.State, archived archiveState) error {
	if state.Phase != redislog.Missing || state.Settings.Archive != "" || !state.Published.IsZero() {
		return nil
	}
	p := procedure{Recoverer: r, archived: archived}
	for page, err := range p.redisPages(ctx, redislog.Span{After: archived.floor.Deleted, To: archived.watermark}) {
		if err != nil {
			return err
		}
		if len(page) == 0 {
			continue
		}
		for _, err := range p.archivedRecords(ctx, redislog.Span{After: page[0].ID.Prev(), To: page[0].ID}) {
			return err
		}
		return &WrongArchiveError{Stream: r.stream, Watermark: archived.watermark, Lacks: page[0].ID}
	}
	return nil
}

// verifyIdentity reads the archive only if Redis stores an identity that has not been verified yet.
func (r *Recoverer) verifyIdentity(ctx context.Context, state redislog.State) error {
	identity, verified := state.Settings.Archive, r.verified.Load()
	if r.cfg.Archive == nil || identity == "" || verified != nil && *verified == identity {
		return nil
	}
	archived, err := r.readArchive(ctx)
	if err != nil {
		return err
	}
	if isOtherArchive(state, archived) {
		return wrongArchive(r.stream, state, archived)
	}
	r.verified.Store(&identity)
	return nil
}

func (r *Recoverer) readArchive(ctx context.Context) (a archiveState, err error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	a.watermark, err = r.watermark(ctx)
	if err != nil {
		return a, err
	}
	a.Stored, err = r.cfg.Snapshots.Stored(ctx)
	if err != nil {
		return a, &RequestError{"read the stream's settings from the archive", err}
	}
	if a.watermark.IsZero() {
		return a, nil
	}
	a.floor, err = r.cfg.Archive.Floor(ctx, r.stream)
	if err != nil {
		return a, &RequestError{"read the archive's floor", err}
	}
	return a, nil
}

func (r *Recoverer) watermark(ctx context.Context) (evtid.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	w, err := r.cfg.Archive.Watermark(ctx, r.stream)
	if err != nil {
		return w, &RequestError{"read the archive's watermark", err}
	}
	return w, nil
}
