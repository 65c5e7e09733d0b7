package runtime

import (
	"context"
	"log/slog"

	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/notice"
)

// logged returns an observer that writes each notice as a log line and passes it to next.
// The components log three kinds of notices themselves; those are only passed on.
func logged(log *slog.Logger, host Host, next notice.Observer) notice.Observer {
	return func(e notice.Notice) {
		switch e.(type) {
		case notice.SecondWriter, notice.StateChanged, notice.Restarted:
		default:
			level, msg, attrs := line(e)
			if _, rewound := e.(notice.Rewound); rewound && host != nil && host.StoresNothing() {
				level = slog.LevelDebug // it is part of each start
			}
			log.Log(context.Background(), level, msg, attrs...)
		}
		next.Emit(e)
	}
}

// guarded logs a panic of next, which would end the component that reports the notice, and hide the
// notice from the other observers.
func guarded(log *slog.Logger, next notice.Observer) notice.Observer {
	return func(e notice.Notice) {
		defer func() {
			if v := recover(); v != nil {
				log.Error("observer panicked", "notice", e, "panic", v)
			}
		}()
		next.Emit(e)
	}
}

// line returns the log line of a notice. It leaves out the fields of records, which may be
// large or confidential.
func line(e notice.Notice) (level slog.Level, msg string, attrs []any) {
	switch e := e.(type) {
	case notice.Folded:
		return slog.LevelDebug, "folded", []any{"stream", e.Stream, "records", e.Records, "watermark", e.To, "took", e.Took}
	case notice.Trimmed:
		return slog.LevelDebug, "trimmed", []any{"stream", e.Stream, "through", e.Through, "removed", e.Removed}
	case notice.Lost:
		if msg = "records lost"; e.Uncertain {
			msg = "records may be lost"
		}
		return slog.LevelError, msg, []any{"stream", e.Stream, "group", e.Group, "after", e.After, "to", e.To, "reason", e.Reason}
	case notice.Rewound:
		return slog.LevelWarn, "redis may lack archived records, groups get them from the archive", []any{"stream", e.Stream, "after", e.After, "to", e.To}
	case notice.Drained:
		return slog.LevelDebug, "own pending entries drained", []any{"stream", e.Stream, "group", e.Group, "consumer", e.Consumer, "entries", e.Entries}
	case notice.Reclaimed:
		return slog.LevelInfo, "entries of dead peers taken over", []any{"stream", e.Stream, "group", e.Group, "consumer", e.Consumer, "entries", e.Entries}
	case notice.HandlerFailed:
		return slog.LevelWarn, "handler failed", []any{"stream", e.Stream, "group", e.Group, "id", e.ID, "attempts", e.Attempts, "err", e.Err, supervise.StackAttr(e.Err)}
	case notice.DeadLettered:
		return slog.LevelError, "entry moved to the dead stream", []any{"stream", e.Stream, "group", e.Group, "id", e.ID, "entry", e.Entry, "attempts", e.Attempts, "reason", e.Reason}
	case notice.GroupStartedAtEnd:
		return slog.LevelWarn, "group was created at the end of the log; if it existed before, move it back with a seek", []any{"stream", e.Stream, "group", e.Group, "after", e.After}
	case notice.GroupRecreated:
		return slog.LevelWarn, "group had been deleted and was created again", []any{"stream", e.Stream, "group", e.Group, "at", e.At}
	case notice.GroupRestored:
		return slog.LevelInfo, "group was restored from the archive", []any{"stream", e.Stream, "group", e.Group, "after", e.After, "unfinished", e.Unfinished, "paused", e.Paused}
	case notice.PositionsNotStored:
		return slog.LevelWarn, "the newest positions of groups may be only in redis", []any{"stream", e.Stream, "group", e.Group, "err", e.Err}
	case notice.GroupRepositioned:
		return slog.LevelWarn, "group was ahead of its stream and was moved back", []any{"stream", e.Stream, "group", e.Group, "from", e.From, "to", e.To}
	case notice.ForeignEntry:
		return slog.LevelWarn, "entry of another program was skipped", []any{"stream", e.Stream, "group", e.Group, "entry", e.Entry}
	case notice.ServerWarning:
		if e.Cleared {
			return slog.LevelInfo, "setting of redis was corrected", []any{"warning", e.Warning}
		}
		return slog.LevelWarn, "setting of redis", []any{"warning", e.Warning}
	case notice.Unbranded: // each record of a producer that uses XADD
		return slog.LevelDebug, "entry without its id", []any{"stream", e.Stream, "id", e.ID, "stored", e.Stored}
	}
	return slog.LevelInfo, "notice", []any{"notice", e}
}
