package redislog

import (
	"cmp"
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/paging"
)

// An adopted stream belongs to other programs. A trim of it ends before the first entry that one
// of their groups has not finished, and before the first entry that the archive cannot take.

// HeldError says why a trim of an adopted stream ends early.
type HeldError struct {
	Stream evtlog.StreamName
	// Through is the id up to which the stream may be trimmed. It may be zero.
	Through evtid.ID
	// Group is the group that has not finished the record Oldest. If it is "", the archive cannot
	// take the entry with the id Entry.
	Group  string
	Oldest evtid.ID
	Entry  string
}

// Error implements error.
func (e *HeldError) Error() string {
	switch {
	case e.Entry == "":
		return fmt.Sprintf("the trim of %s waits for the group %q of another program, which has not finished entry %s; let it catch up, or remove it with XGROUP DESTROY if it is not used", e.Stream, e.Group, e.Oldest.Entry())
	case LessEntry(e.Entry, firstEntry):
		return fmt.Sprintf("%[1]s has entries from before 2024, which cannot be archived; save them with XRANGE %[1]s - (%[2]s and remove them with XTRIM %[1]s MINID %[2]s", e.Stream, firstEntry)
	}
	return fmt.Sprintf("the trim of %[1]s waits at entry %[2]s, which cannot be archived because its size or its id is too large; save it, and remove it with XDEL %[1]s %[2]s", e.Stream, e.Entry)
}

// held returns the first obstacle to a trim through an id, or nil.
func (l *Log) held(ctx context.Context, through evtid.ID, archived bool) (*HeldError, error) {
	if !l.stream.Adopted() {
		return nil, nil
	}
	group, err := l.slowestForeignGroup(ctx, through)
	if err != nil || !archived {
		return group, err
	}
	if group != nil {
		through = group.Through
	}
	entry, err := l.Unarchivable(ctx, through)
	return cmp.Or(entry, group), err
}

// slowestForeignGroup returns nil if the groups without a late stream have finished all records
// through an id.
func (l *Log) slowestForeignGroup(ctx context.Context, through evtid.ID) (*HeldError, error) {
	groups, err := l.Groups(ctx)
	if err != nil {
		return nil, err
	}
	held := &HeldError{Stream: l.stream, Through: through}
	for _, g := range groups {
		if g.HasLate {
			continue
		}
		finished, err := l.finished(ctx, g)
		if err != nil {
			return nil, err
		}
		if finished.Less(held.Through) {
			held.Group, held.Through = g.Name, finished
		}
	}
	if held.Through == through {
		return nil, nil
	}
	next, _, err := l.Page(ctx, held.Through, through, 1)
	if err != nil || len(next) == 0 {
		return nil, err
	}
	held.Oldest = next[0].ID
	return held, nil
}

// finished returns the id up to which a group needs no live record. Pending entries below the
// oldest record do not count: an earlier MAXLEN may have left them there for good.
func (l *Log) finished(ctx context.Context, g GroupInfo) (evtid.ID, error) {
	info, err := l.Info(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	pending, err := l.Pending(ctx, g.Name, info.First.Prev(), 1, "", 0)
	if len(pending) == 0 {
		return g.LastDelivered, err
	}
	return evtid.Earlier(g.LastDelivered, pending[0].ID.Prev()), err
}

// Unarchivable scans the live stream through an id for the oldest entry that no archive can take,
// and returns nil if it finds none. With the zero ID it checks only for entries from before 2024.
func (l *Log) Unarchivable(ctx context.Context, through evtid.ID) (*HeldError, error) {
	var oldest string
	err := l.ask(ctx, "XRANGE", command{"XRANGE", l.stream.Key(), "-", "(" + firstEntry, "COUNT", 1}, func(reply any) error {
		if list, _ := reply.([]any); len(list) > 0 {
			return scan(list[0], &oldest)
		}
		return nil
	})
	for after := (evtid.ID{}); err == nil && oldest == "" && after.Less(through); {
		var page rangePage
		page, err = l.readRange(ctx, rangeQuery{command: "XRANGE", from: "(" + positionOf(after), to: through.Entry(), n: maxCount})
		if oldest = page.unarchivable(); !paging.Full(page.records, maxCount) {
			break
		}
		after = page.records[len(page.records)-1].ID
	}
	if err != nil || oldest == "" {
		return nil, err
	}
	at, err := floorPosition(oldest)
	return &HeldError{Stream: l.stream, Through: at.Prev(), Entry: oldest}, err
}

// unarchivable returns the id of the oldest entry that no archive can take, or "".
func (p *rangePage) unarchivable() (entry string) {
	if len(p.foreign) > 0 {
		entry = p.foreign[0].Raw
	}
	for _, r := range p.records {
		if evtlog.CheckSize(r.Fields) != nil && (entry == "" || LessEntry(r.ID.Entry(), entry)) {
			return r.ID.Entry()
		}
	}
	return entry
}
