package runtime

import (
	"context"
	"log/slog"
	"slices"
	"sync"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/notice"
)

// Observe registers an additional observer, which receives every notice until stop is called. The
// rules of [notice.Observer] apply. A notice that is being emitted when stop returns may still
// reach o.
func (rt *Runtime) Observe(o notice.Observer) (stop func()) {
	return rt.observers.add(withoutPanics(rt.cfg.Logger, o))
}

// observers passes each notice to all observers.
type observers struct {
	mu  sync.RWMutex
	all []*notice.Observer
}

func (s *observers) add(o notice.Observer) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(slices.Clone(s.all), &o)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.all = slices.DeleteFunc(slices.Clone(s.all), func(other *notice.Observer) bool { return other == &o })
	}
}

func (s *observers) emit(e notice.Notice) {
	s.mu.RLock()
	all := s.all
	s.mu.RUnlock()
	for _, o := range all {
		o.Emit(e)
	}
}

// withLogging returns an observer that logs each notice and passes it to next. It does not log the
// three kinds of notices that the components log themselves.
func withLogging(log *slog.Logger, host UnstableHost, next notice.Observer) notice.Observer {
	return func(e notice.Notice) {
		switch e.(type) {
		case notice.SecondWriter, notice.StateChanged, notice.Restarted:
		default:
			level, msg, attrs := logLine(e)
			if isRecovery(e) && host != nil && host.Ephemeral() {
				level = slog.LevelDebug // the in-process Redis is empty at every start
			}
			log.Log(context.Background(), level, msg, attrs...)
		}
		next.Emit(e)
	}
}

func isRecovery(e notice.Notice) bool {
	switch e.(type) {
	case notice.RecoveryStarted, notice.Recovered:
		return true
	}
	return false
}

// withoutPanics returns an observer that recovers and logs a panic in next. Otherwise the panic
// would crash the component that emitted the notice, and the other observers would miss the notice.
func withoutPanics(log *slog.Logger, next notice.Observer) notice.Observer {
	return func(e notice.Notice) {
		defer func() {
			if v := recover(); v != nil {
				log.Error("observer panicked", "notice", e, "panic", v)
			}
		}()
		next.Emit(e)
	}
}

// logLine returns the log line of a notice. It omits the fields of records, which may be
// large or confidential.
func logLine(e notice.Notice) (level slog.Level, msg string, attrs []any) {
	switch e := e.(type) {
	case notice.Archived:
		return slog.LevelDebug, "archived", []any{"stream", e.Stream, "records", e.Records, "watermark", e.To, "took", e.Took}
	case notice.Trimmed:
		return slog.LevelDebug, "trimmed", []any{"stream", e.Stream, "through", e.Through, "removed", e.Removed}
	case notice.Lost:
		msg = "records lost"
		if e.Uncertain {
			msg = "records may be lost"
		}
		return slog.LevelError, msg, []any{"stream", e.Stream, "group", e.Group, "after", e.After, "to", e.To, "reason", e.Reason}
	case notice.RecoveryStarted:
		return slog.LevelInfo, "recovery started", []any{"stream", e.Stream, "reason", e.Reason}
	case notice.Recovered:
		attrs = []any{"stream", e.Stream, "watermark", e.Watermark, "took", e.Took}
		if e.Diverged {
			return slog.LevelWarn, "recovery finished, stream restored from the archive", append(attrs, "undone", e.Undone)
		}
		return slog.LevelInfo, "recovery finished, Redis matches the archive", attrs
	case notice.Drained:
		return slog.LevelDebug, "consumer drained its pending records", []any{"stream", e.Stream, "group", e.Group, "consumer", e.Member, "records", e.Records}
	case notice.Reclaimed:
		return slog.LevelInfo, "claimed pending records of inactive consumers", []any{"stream", e.Stream, "group", e.Group, "consumer", e.Member, "records", e.Records}
	case notice.HandlerFailed:
		return slog.LevelWarn, "handler failed", []any{"stream", e.Stream, "group", e.Group, "id", e.ID, "attempts", e.Attempts, "err", e.Err, supervise.StackAttr(e.Err)}
	case notice.DeadLettered:
		return slog.LevelError, "record moved to the dead-letter stream", []any{"stream", e.Stream, "group", e.Group, "id", e.ID, "redis_id", e.Entry, "attempts", e.Attempts, "reason", e.Reason}
	case notice.GroupStartedAtEnd:
		return slog.LevelWarn, "group created at the end of the log, seek it back if it existed before", []any{"stream", e.Stream, "group", e.Group, "after", e.After}
	case notice.GroupRecreated:
		return slog.LevelWarn, "deleted group recreated", []any{"stream", e.Stream, "group", e.Group, "at", e.At}
	case notice.GroupRestored:
		return slog.LevelInfo, "group restored from the archive", []any{"stream", e.Stream, "group", e.Group, "after", e.After, "unfinished", e.Unfinished, "paused", e.Paused}
	case notice.PositionsNotStored:
		return slog.LevelWarn, "group positions may not be archived", []any{"stream", e.Stream, "group", e.Group, "err", e.Err}
	case notice.GroupRepositioned:
		return slog.LevelWarn, "group was ahead of its stream, moved back", []any{"stream", e.Stream, "group", e.Group, "from", e.From, "to", e.To}
	case notice.ForeignRecord:
		return slog.LevelWarn, "skipped unsupported entry from another Redis client", []any{"stream", e.Stream, "group", e.Group, "redis_id", e.Entry}
	case notice.ServerWarning:
		if e.Cleared {
			return slog.LevelInfo, "Redis configuration warning cleared", []any{"warning", e.Warning}
		}
		return slog.LevelWarn, "Redis configuration warning", []any{"warning", e.Warning}
	case notice.Unbranded: // happens for every record that another client adds with XADD
		return slog.LevelDebug, "record has a missing or mismatched id field", []any{"stream", e.Stream, "id", e.ID, "stored", e.Stored}
	}
	return slog.LevelInfo, "notice", []any{"notice", e}
}
