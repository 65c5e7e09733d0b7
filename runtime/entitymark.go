package runtime

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
)

// markTimeout limits how long an unavailable archive delays the first start of a stream's entities.
const markTimeout = 5 * time.Second

type forceKey struct{}

// ForceAppend returns a context with which appends are accepted although the stream belongs to entities
// (see [evtlog.ErrEntityStream]). Prefer a command, because a forced record bypasses the entity's rules,
// and a record that the entity cannot decode fails every later call for its key.
//
// A forced record must not contain the field "seq", which identifies the records that an entity wrote.
func ForceAppend(ctx context.Context) context.Context {
	return context.WithValue(ctx, forceKey{}, true)
}

// UnmarkEntities clears [Settings.Entities], so that the stream accepts ordinary appends again. First stop
// every process that has called entity.Start for the stream, because such a process sets the mark again.
// For an archived stream, UnmarkEntities needs the archive.
func (a Admin) UnmarkEntities(ctx context.Context) error {
	s := a.stream
	switch {
	case s.runsEntities():
		return configError("Name", s.name, "the stream's entities are running; stop the program, and remove its call of entity.Start")
	case s.archive == nil && s.recovery.IsArchived():
		return configError("Archive", "nil", "the entity mark is stored in the archive; open the stream with its archive")
	}
	if err := s.markStore().SetEntityMark(ctx, false); err != nil {
		return fmt.Errorf("cannot remove the entity mark of %s: %w", s.name, err)
	}
	return nil
}

// markStore stores whether a stream belongs to entities.
type markStore interface {
	HasEntityMark(context.Context) (bool, error)
	SetEntityMark(ctx context.Context, marked bool) error
}

func (s *Stream) markStore() markStore {
	if s.archive == nil {
		return s.redis
	}
	return s.positions
}

// markCache lets a writer accept appends without reading the entity mark each time. The zero value means
// that the mark is unknown.
type markCache struct{ marked atomic.Pointer[bool] }

func (c *markCache) set(marked bool) { c.marked.Store(&marked) }

func (c *markCache) isKnown() bool { return c.marked.Load() != nil }

func (c *markCache) isSet() bool {
	marked := c.marked.Load()
	return marked != nil && *marked
}

func (s *Stream) runsEntities() bool { return s.entityStats.Load() != nil }

// readMark updates the cache. A process without the archive keeps a cached mark while Redis needs recovery.
func (s *Stream) readMark(ctx context.Context) error {
	if s.archive == nil && s.mark.isSet() {
		state, err := s.redis.Epoch().State(ctx)
		if err != nil {
			return err
		}
		if s.redis.Epoch().NeedsRecovery(state) {
			return evtlog.ErrRecovering
		}
	}
	marked, err := s.markStore().HasEntityMark(ctx)
	if err != nil {
		return err
	}
	s.mark.set(marked)
	return nil
}

// readMarkAtOpen leaves the mark unknown during an outage, which must not make Open fail.
func (s *Stream) readMarkAtOpen(ctx context.Context) {
	if s.archive == nil {
		_ = s.readMark(ctx)
		return
	}
	_ = s.rt.verifications.run(ctx, settingsTimeout, s.readMark)
}

// markEntities stores the mark. An outage does not keep the entities from starting, because refreshMark
// tries again.
func (s *Stream) markEntities(ctx context.Context) {
	defer s.activity.Touch()
	if s.mark.isSet() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, markTimeout)
	defer cancel()
	if err := s.markStore().SetEntityMark(ctx, true); err != nil {
		s.rt.cfg.Logger.Warn("cannot store the entity mark, retrying in the background", "stream", s.name, "err", err)
		return
	}
	_ = s.redis.RequestArchiving(ctx) // wakes other writers, which the first event would otherwise do
}

// refreshMark runs once a second unless the stream is idle. It notices another process's mark, and
// replaces a mark of this process that Redis has lost. It never clears the cache, because the archive may
// still have a mark that Redis lacks.
func (s *Stream) refreshMark(ctx context.Context) error {
	marked, err := s.redis.HasEntityMark(ctx)
	switch {
	case err != nil:
		return err
	case marked:
		s.mark.set(true)
	case s.runsEntities():
		return s.redis.SetEntityMark(ctx, true)
	}
	return nil
}

// belongsToEntities normally performs no I/O for a stream without the mark. If the mark cannot be read,
// the result is the last known value.
func (s *Stream) belongsToEntities(ctx context.Context) bool {
	switch {
	case s.runsEntities():
		return true
	case s.mark.isSet(): // an operator may have removed the mark
		_ = s.readMark(ctx)
	case !s.mark.isKnown() && s.cfg.Durability == Commit: // other appends must not wait for the archive
		_ = s.readMark(ctx)
	}
	return s.mark.isSet()
}

// prepareDirectAppend is [Stream.prepareAppend] for records that do not come from an entity.
func (s *Stream) prepareDirectAppend(ctx context.Context, what string, records ...[]evtlog.Field) error {
	if err := s.prepareAppend(ctx, what); err != nil {
		return err
	}
	if !s.belongsToEntities(ctx) {
		return nil
	}
	if ctx.Value(forceKey{}) == nil {
		return fmt.Errorf("cannot %s %s: %w; send a command to the entity, or force the append (--force, force=true over HTTP, or runtime.ForceAppend in Go)", what, s.name, evtlog.ErrEntityStream)
	}
	for _, fields := range records {
		if i := slices.IndexFunc(fields, isSeqField); i >= 0 {
			return &evtlog.FieldError{Index: i, Name: entitylog.SeqField, Reason: fmt.Sprintf("only the entities of %s may number events; remove the field", s.name)}
		}
	}
	return nil
}

func isSeqField(f evtlog.Field) bool { return f.Name == entitylog.SeqField }
