package redislog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/notice"
)

// TrimResult is the outcome of TrimThrough.
type TrimResult struct {
	// Through is the newest entry that was removed, zero if none was.
	Through evtid.ID
	// Removed counts the entries removed.
	Removed int64
	// Skipped are the groups that skip trimmed records, because they have no catch-up stream:
	// only other programs use them. Only TrimExpired skips groups.
	Skipped []SkippedGroup
	// Held is why the trim ended early, or nil.
	Held *HeldError
}

// SkippedGroup is a group that skips the records of a span.
type SkippedGroup struct {
	Group string
	Span
	// Pending counts the pending entries among them. Between those, the group may have finished records.
	Pending int
}

// Lost returns the notice that reports the skip.
func (s SkippedGroup) Lost(stream evtlog.StreamName, reason string) notice.Lost {
	return notice.Lost{Stream: stream, Group: s.Group, After: s.After, To: s.To, Uncertain: s.Pending > 0, Reason: reason}
}

// Missed returns a span that covers all records that the group skipped, since its last seek,
// because it had no catch-up stream. The span may also include finished records. It is always empty
// on an adopted stream.
func (g *Group) Missed(ctx context.Context) (span Span, err error) {
	err = g.log.exec(ctx, "missed records of "+g.name, command{"GET", MissedKey(g.log.stream, g.name)}, func(reply any) (err error) {
		text, _ := redis.String(reply, nil)
		after, to, found := strings.Cut(text, " ")
		if !found {
			return nil
		}
		span.After, err = idAtOrBelow(after)
		if err != nil {
			return err
		}
		span.To, err = idAtOrBelow(to)
		return err
	})
	return span, err
}

// missedPrefix is the argument for note_missed in lib/missed.lua.
func missedPrefix(s keyspace.StreamName) string {
	if s.Adopted() {
		return ""
	}
	return MissedKey(s, "")
}

// WatermarkError is returned when the published watermark differs from the watermark that the
// caller expected. Nothing was changed. A caller with the archive should read it again and
// retry. A caller without the archive must not trim, because another process archives the stream.
type WatermarkError struct {
	Stream evtlog.StreamName
	// Expected is the caller's watermark, Published the one in Redis, "" if none is published.
	Expected, Published string
}

// Error implements error.
func (e *WatermarkError) Error() string {
	if e.Expected == "" {
		return fmt.Sprintf("another process has archived %s through %s, so trimming requires the archive; configure the archive in this process, or delete the Redis keys %s and %s if the archive no longer exists", e.Stream, e.Published, e.Stream.Archived(), EpochKey(e.Stream))
	}
	return fmt.Sprintf("%s was archived through %s, but the watermark in Redis is %q: another process is archiving the stream, or Redis restarted with older data; run evtlog doctor, and try again", e.Stream, e.Expected, e.Published)
}

// IsOutdated reports whether a call changed nothing because the caller's epoch or watermark is out of
// date. A caller with the archive can retry once the stream is recovered.
func IsOutdated(err error) bool {
	return errors.Is(err, evtlog.ErrRecovering) || errors.As(err, new(*WatermarkError))
}

// TrimThrough removes all entries at or below through. It works at Redis's memory limit.
//
// A group with a catch-up stream loses nothing: its pending entries move there, and it becomes a
// lagging group if it has unread records. The trim stops before the first record that any other group has
// not finished (see [HeldError]).
//
// archived is the archive's watermark, which must be at or above through, or the zero ID without an
// archive. The published watermark may have advanced since. If it is lower, or if one is published
// although archived is zero, the error is a [*WatermarkError]. If the stream
// needs recovery, the error is [evtlog.ErrRecovering].
func (l *Log) TrimThrough(ctx context.Context, through, archived evtid.ID) (TrimResult, error) {
	return l.trimThrough(ctx, through, archived, true)
}

// TrimExpired is [Log.TrimThrough], except that it waits for no group. A group without a catch-up
// stream skips the trimmed records (see [Group.Missed]).
func (l *Log) TrimExpired(ctx context.Context, through, archived evtid.ID) (TrimResult, error) {
	return l.trimThrough(ctx, through, archived, false)
}

// deletesPerCall is how many entries one script deletes, so that it takes a few milliseconds at most.
const deletesPerCall = 200

// TrimErased removes archived records, given oldest first, without waiting for any group and without
// making any group miss another record. If possible it trims through the newest one, which frees the memory.
//
// If another program still needs older entries, only the given records are deleted. evtlog then treats
// the older entries as trimmed and reads them from the archive, so that the holes do not look like a loss.
func (l *Log) TrimErased(ctx context.Context, ids []evtid.ID, archived evtid.ID) (TrimResult, error) {
	newest := ids[len(ids)-1]
	result, err := l.trimThrough(ctx, newest, archived, true)
	if err != nil {
		return result, err
	}
	if result.Through == newest {
		return result, nil
	}
	result.Held = nil
	for part := range slices.Chunk(ids, deletesPerCall) {
		if _, err := l.runTrim(ctx, part[len(part)-1], archived, false, part); err != nil {
			return result, err
		}
	}
	return result, nil
}

func (l *Log) trimThrough(ctx context.Context, through, archived evtid.ID, waitForGroups bool) (TrimResult, error) {
	if through.IsZero() || !archived.IsZero() && archived.Less(through) {
		return TrimResult{}, badArgument("TrimThrough", "through", "must not be zero or above the archive's watermark")
	}
	held, err := l.findObstacle(ctx, through, !archived.IsZero(), waitForGroups)
	if err != nil {
		return TrimResult{}, err
	}
	if held != nil {
		through = held.Through
	}
	if through.IsZero() {
		return TrimResult{Held: held}, nil
	}
	result, err := l.runTrim(ctx, through, archived, waitForGroups, nil)
	result.Held = held
	return result, err
}

// runTrim calls trim.lua until it has finished. Unless only is empty, the script deletes just those entries.
func (l *Log) runTrim(ctx context.Context, through, archived evtid.ID, waitForGroups bool, only []evtid.ID) (result TrimResult, err error) {
	keys := []string{l.stream.Key(), TrimMarkKey(l.stream), l.stream.Archived()}
	args := []any{through.Entry(), through.Next().Entry(), l.stream.CatchUpStream(""), textOf(archived), waitForGroups, missedPrefix(l.stream)}
	for _, id := range only {
		args = append(args, id.Entry())
	}
	cmd := l.evalReady(trimScript, keys, args...)
	for again := true; again; {
		err := l.exec(ctx, "trim", cmd, func(reply any) (err error) {
			again, err = result.add(l.stream, textOf(archived), reply)
			return err
		})
		if err != nil {
			return result, err
		}
	}
	return result, nil
}

// add adds the reply of one call: state, number of entries removed, the newest of them, and
// name, position and lost pending entries of each group that skips them.
func (r *TrimResult) add(stream evtlog.StreamName, archived string, reply any) (again bool, err error) {
	list, _ := reply.([]any)
	if len(list) < 3 {
		return false, protocolError("malformed reply from the trim script")
	}
	texts, err := redis.Strings(list[2:], nil)
	if err != nil {
		return false, protocolError("malformed reply from the trim script")
	}
	switch intOr(list[0], 0) {
	case -1:
		return false, &WatermarkError{Stream: stream, Expected: archived, Published: texts[0]}
	case 1:
		again = true
	}
	if texts[0] == "" {
		return again, nil
	}
	through, err := idAtOrBelow(texts[0])
	if err != nil {
		return false, err
	}
	r.Removed += intOr(list[1], 0)
	r.Through = evtid.Later(r.Through, through)
	for i := 1; i+2 < len(texts); i += 3 {
		at, err := idAtOrBelow(texts[i+1])
		if err != nil {
			return false, err
		}
		pending, err := strconv.Atoi(texts[i+2])
		if err != nil {
			return false, malformed(err)
		}
		r.skip(SkippedGroup{Group: texts[i], Span: Span{After: at, To: through}, Pending: pending})
	}
	return again, nil
}

// skip adds a skip, or extends the one that an earlier call has returned for the group.
func (r *TrimResult) skip(s SkippedGroup) {
	i := slices.IndexFunc(r.Skipped, func(old SkippedGroup) bool { return old.Group == s.Group })
	if i < 0 {
		r.Skipped = append(r.Skipped, s)
		return
	}
	r.Skipped[i].To = s.To
	r.Skipped[i].Pending += s.Pending
}

// textOf returns an ID as it is stored in the watermark's key, "" for the zero ID.
func textOf(id evtid.ID) string {
	if id.IsZero() {
		return ""
	}
	return id.String()
}

// HeldError explains why a trim stopped early. evtlog trims neither an entry that a group of another
// program has not finished, nor an entry of an adopted stream that cannot be archived.
type HeldError struct {
	Stream evtlog.StreamName
	// Through is the ID up to which the stream may be trimmed. It may be zero.
	Through evtid.ID
	// Group is the group that has not finished the record Oldest. If it is "", the archive cannot
	// take the entry with the ID Entry.
	Group  string
	Oldest evtid.ID
	Entry  string
}

// Error implements error.
func (e *HeldError) Error() string {
	switch {
	case e.Entry == "":
		return fmt.Sprintf("trimming of %s is blocked: group %q of another Redis client has not finished record %s; let the group catch up, or remove it with XGROUP DESTROY if it is unused", e.Stream, e.Group, e.Oldest.Entry())
	case LessEntry(e.Entry, firstEntry):
		return fmt.Sprintf("%[1]s contains records from before 2024, which cannot be archived; save them with XRANGE %[1]s - (%[2]s and remove them with XTRIM %[1]s MINID %[2]s", e.Stream, firstEntry)
	}
	return fmt.Sprintf("trimming of %[1]s is blocked: record %[2]s cannot be archived, because its size or ID is too large; save the record, and remove it with XDEL %[1]s %[2]s", e.Stream, e.Entry)
}

// findObstacle returns the first reason why the stream cannot be trimmed up to through, or nil.
func (l *Log) findObstacle(ctx context.Context, through evtid.ID, archived, waitForGroups bool) (group *HeldError, err error) {
	if waitForGroups {
		group, err = l.slowestForeignGroup(ctx, through)
		if err != nil {
			return nil, err
		}
	}
	if !archived || !l.stream.Adopted() {
		return group, nil
	}
	if group != nil {
		through = group.Through
	}
	entry, err := l.Unarchivable(ctx, through)
	if err != nil {
		return nil, err
	}
	if entry != nil {
		return entry, nil
	}
	return group, nil
}

// slowestForeignGroup returns nil if the groups without a catch-up stream have finished all records
// through an ID.
func (l *Log) slowestForeignGroup(ctx context.Context, through evtid.ID) (*HeldError, error) {
	groups, err := l.Groups().List(ctx)
	if err != nil {
		return nil, err
	}
	held := &HeldError{Stream: l.stream, Through: through}
	for _, g := range groups {
		if g.HasCatchUp {
			continue
		}
		finished, err := l.finishedThrough(ctx, g)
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
	if err != nil {
		return nil, err
	}
	if len(next) == 0 {
		return nil, nil
	}
	held.Oldest = next[0].ID
	return held, nil
}

// finishedThrough returns the ID up to which a group no longer needs the live stream. It ignores
// pending entries below the oldest record, which an earlier MAXLEN may have orphaned.
func (l *Log) finishedThrough(ctx context.Context, g GroupInfo) (evtid.ID, error) {
	info, err := l.Info(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	pending, err := l.Group(g.Name).Pending(ctx, info.First.Prev(), 1, "", 0)
	if err != nil {
		return evtid.ID{}, err
	}
	if len(pending) == 0 {
		return g.LastDelivered, nil
	}
	return evtid.Earlier(g.LastDelivered, pending[0].ID.Prev()), nil
}

// Unarchivable scans the live stream through an ID for the oldest entry that no archive can take,
// and returns nil if it finds none. With the zero ID it checks only for entries from before 2024.
func (l *Log) Unarchivable(ctx context.Context, through evtid.ID) (*HeldError, error) {
	var oldest string
	err := l.exec(ctx, "XRANGE", command{"XRANGE", l.stream.Key(), "-", "(" + firstEntry, "COUNT", 1}, func(reply any) error {
		if list, _ := reply.([]any); len(list) > 0 {
			return scan(list[0], &oldest)
		}
		return nil
	})
	for after := (evtid.ID{}); err == nil && oldest == "" && after.Less(through); {
		var page rangePage
		page, err = l.readRange(ctx, rangeQuery{command: "XRANGE", from: "(" + positionOf(after), to: through.Entry(), n: maxCount})
		oldest = page.unarchivable()
		if !wire.PageFull(page.records, maxCount) {
			break
		}
		after = page.records[len(page.records)-1].ID
	}
	if err != nil {
		return nil, err
	}
	if oldest == "" {
		return nil, nil
	}
	at, err := idAtOrBelow(oldest)
	return &HeldError{Stream: l.stream, Through: at.Prev(), Entry: oldest}, err
}

// unarchivable returns the ID of the oldest entry that no archive can take, or "".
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
