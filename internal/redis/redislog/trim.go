package redislog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/notice"
)

// TrimResult is the outcome of TrimThrough.
type TrimResult struct {
	// Through is the newest entry that was removed, zero if none was.
	Through evtid.ID
	// Removed counts the entries removed.
	Removed int64
	// Skipped are the groups that skip trimmed records, because they have no late stream:
	// only other programs use them.
	Skipped []SkippedGroup
	// Held is why the trim of an adopted stream ended early, or nil.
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

// Missed returns a span with all records that a group has skipped since its last seek, because it had
// no late stream. The span may also have records that the group has finished. It is always empty on
// an adopted stream.
func (l *Log) Missed(ctx context.Context, group string) (span Span, err error) {
	err = l.ask(ctx, "missed records of "+group, command{"GET", l.stream.Missed(group)}, func(reply any) (err error) {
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

// missedPrefix is the argument for note_missed in shared.lua.
func (l *Log) missedPrefix() string {
	if l.stream.Adopted() {
		return ""
	}
	return l.stream.Missed("")
}

// WatermarkError is returned if the published watermark is not the caller's. Nothing was
// changed. If the caller has the archive, another process archives the stream, or Redis has
// restarted with older data: begin again with Compare. If the caller has no archive, another
// program archives the stream, and only that one may trim it.
type WatermarkError struct {
	Stream evtlog.StreamName
	// Expected is the caller's watermark, Published the one in Redis, "" if none is published.
	Expected, Published string
}

// Error implements error.
func (e *WatermarkError) Error() string {
	if e.Expected == "" {
		return fmt.Sprintf("redislog: %s is archived through %s by another program, so it is not trimmed here; give this process the archive, or delete the key %s if there is no archive any more", e.Stream, e.Published, e.Stream.Archived())
	}
	return fmt.Sprintf("redislog: %s was archived through %s, but redis says %q: another process archives it, or redis came back with older data; compare them and try again", e.Stream, e.Expected, e.Published)
}

// TrimThrough removes all entries at or below through. The pending entries of a group move to
// its late stream. If it has not read all of the removed entries, it reads its late stream from then
// on. A group without a late stream skips them; see [Log.Missed]. On an adopted stream the trim waits
// for such a group, and may end early; see [HeldError].
//
// archived is the archive's watermark, at or above through, or the zero ID for a stream
// without an archive. The error is a [*WatermarkError] if another watermark is published.
// TrimThrough also works at the server's memory limit.
func (l *Log) TrimThrough(ctx context.Context, through, archived evtid.ID) (TrimResult, error) {
	return l.trimThrough(ctx, through, archived, l.stream.Adopted())
}

// TrimExpired is [Log.TrimThrough], except that it waits for no group, even on an adopted stream.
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
		return TrimResult{}, badArgument("TrimThrough", "through", "it is the zero id, or above the archive's watermark")
	}
	held, err := l.held(ctx, through, !archived.IsZero(), waitForGroups)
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
	keys := []string{l.stream.Key(), l.stream.Trimmed(), l.stream.Archived(), l.stream.Checkpoint(), l.stream.Rewound()}
	cmd := eval(trimScript, keys, through.Entry(), through.Next().Entry(), l.stream.CatchUpStream(""), textOf(archived), waitForGroups, l.missedPrefix())
	for _, id := range only {
		cmd = append(cmd, id.Entry())
	}
	for again := true; again; {
		err := l.ask(ctx, "trim", cmd, func(reply any) (err error) {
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
		return false, protocolError("the trim script has not returned a state, a number and an id")
	}
	texts, err := redis.Strings(list[2:], nil)
	if err != nil {
		return false, protocolError("the trim script has not returned a state, a number and an id")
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

// textOf returns an id as it is stored in the watermark's key, "" for the zero ID.
func textOf(id evtid.ID) string {
	if id.IsZero() {
		return ""
	}
	return id.String()
}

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
		return fmt.Sprintf("the trim of %s waits for the group %q of another program, which has not finished the record %s; let it catch up, or remove it with XGROUP DESTROY if it is not used", e.Stream, e.Group, e.Oldest.Entry())
	case LessEntry(e.Entry, firstEntry):
		return fmt.Sprintf("%[1]s has records from before 2024, which cannot be archived; save them with XRANGE %[1]s - (%[2]s and remove them with XTRIM %[1]s MINID %[2]s", e.Stream, firstEntry)
	}
	return fmt.Sprintf("the trim of %[1]s waits at the record %[2]s, which cannot be archived because its size or its id is too large; save it, and remove it with XDEL %[1]s %[2]s", e.Stream, e.Entry)
}

// held returns the first obstacle to a trim through an id, or nil.
func (l *Log) held(ctx context.Context, through evtid.ID, archived, waitForGroups bool) (group *HeldError, err error) {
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
	if entry != nil {
		return entry, err
	}
	return group, err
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
		oldest = page.unarchivable()
		if !wire.PageFull(page.records, maxCount) {
			break
		}
		after = page.records[len(page.records)-1].ID
	}
	if err != nil || oldest == "" {
		return nil, err
	}
	at, err := idAtOrBelow(oldest)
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

// The archive's watermark is published in Redis, once the archive has the records. No trim
// goes beyond it, so a reader knows that a live page above it is complete.
//
// If Redis restarts without its newest writes, the published watermark is an older one, below
// the archive's. Compare detects the loss by that. So that this works, a run is published only
// if the server has not restarted since the run was read (Run, Publish).

// PublishedWatermark returns the published watermark, or the zero ID if none is published.
func (l *Log) PublishedWatermark(ctx context.Context) (watermark evtid.ID, err error) {
	err = l.ask(ctx, "watermark", command{"GET", l.stream.Archived()}, func(reply any) error {
		watermark = publishedOf(reply)
		return nil
	})
	return watermark, err
}

// Rewound returns the archive's watermark at the moment when Redis was last found to have lost
// archived records, the zero ID if it never was. Records above it that were lost with them
// are in no archive.
func (l *Log) Rewound(ctx context.Context) (id evtid.ID, err error) {
	err = l.ask(ctx, "rewound", command{"GET", l.stream.Rewound()}, func(reply any) error {
		id, err = rewoundOf(reply)
		return err
	})
	return id, err
}

func rewoundOf(reply any) (evtid.ID, error) {
	position, ok := reply.([]byte)
	if !ok {
		return evtid.ID{}, nil
	}
	return idAtOrBelow(string(position))
}

// Trimmed returns the id up to which evtlog has trimmed the stream, or the zero ID if it never
// has. Records up to that id may be missing.
func (l *Log) Trimmed(ctx context.Context) (through evtid.ID, err error) {
	err = l.ask(ctx, "trimmed", command{"XREVRANGE", l.stream.Trimmed(), "+", "-", "COUNT", 1}, func(reply any) error {
		through, _, _, err = firstID(reply)
		return err
	})
	return through, err
}

// publishedOf decodes the published watermark. It returns the zero ID if another program has
// written something else there.
func publishedOf(reply any) evtid.ID {
	text, _ := redis.String(reply, nil)
	id, _ := evtid.Parse(text)
	return id
}

// Rewind is the result of Compare.
type Rewind struct {
	// Published is the published watermark before the call.
	Published evtid.ID
	// Span are the records that Redis may have lost. They are delivered to all groups again,
	// from the archive. Span is empty if the archive has nothing above Published, or if another
	// caller was faster.
	Span
	// Skipped are the groups that do not get them, because only other programs use them.
	Skipped []string
}

// Compare compares the archive's watermark w with the one published in Redis. If that is
// lower, either an archiver ended before it could publish, or Redis has lost its newest
// writes. Then Compare moves all groups back to the published watermark, and publishes w.
// If another program has trimmed the stream too, the groups go back to the checkpoint.
func (l *Log) Compare(ctx context.Context, w evtid.ID) (r Rewind, err error) {
	var text string
	err = l.ask(ctx, "compare watermark", command{"GET", l.stream.Archived()}, func(reply any) error {
		text, _ = redis.String(reply, nil)
		r.Published = publishedOf(reply)
		return nil
	})
	if err != nil || !r.Published.Less(w) {
		return r, err
	}
	head, err := l.Head(ctx)
	if err != nil {
		return r, err
	}
	r.Span = Span{After: evtid.Later(r.Published, head.Trimmed), To: w}
	var positions map[string]evtid.ID
	if c := head.Checkpoint; head.OldestRemoved() {
		r.After, positions = c.Trimmed, c.Groups
	}
	err = l.with(ctx, "rewind", func(s *session) (err error) {
		var state rewindState
		state, r.Skipped, err = l.rewind(s, r.Span, text, w, positions)
		if state == rewindOvertaken {
			r.Span = Span{}
		}
		return err
	})
	return r, err
}

// rewindState is the first word in the reply of rewind.lua.
type rewindState int64

const (
	rewindDone       rewindState = iota
	rewindUnfinished             // it must be called again
	rewindAdopted                // a group went back after a foreign trim
	rewindOvertaken              // another watermark is published, and nothing has changed
)

// rewind lets the groups read a span from the archive. skipped is that of [Log.AdoptTrim].
func (l *Log) rewind(s *session, span Span, published string, w evtid.ID, positions map[string]evtid.ID) (state rewindState, skipped []string, err error) {
	keys := []string{l.stream.Key(), l.stream.Trimmed(), l.stream.Archived(), l.stream.Rewound(), l.stream.OnceRestored()}
	cmd := eval(rewindScript, keys, published, positionOf(span.After), w.String(), span.To.Entry(), l.stream.CatchUpStream(""), l.missedPrefix())
	for group, position := range positions {
		cmd = append(cmd, group, positionOf(position))
	}
	for {
		reply, err := s.do(cmd)
		if err != nil {
			return rewindDone, nil, err
		}
		list, _ := reply.([]any)
		if len(list) == 0 {
			return rewindDone, nil, protocolError("the rewind script has not returned a state")
		}
		if state := rewindState(intOr(list[0], 0)); state != rewindUnfinished {
			skipped, err = words(list[1:])
			return state, skipped, err
		}
	}
}

// Run is a run of records as one server has them.
type Run struct {
	Records []evtlog.Record
	// Foreign are the entries among them that no EVT id can name; Entry.Raw is their
	// position.
	Foreign []Entry
	// More is true if there may be more records behind them.
	More bool
	// Deleted is that of [StreamInfo], read after the records.
	Deleted evtid.ID
	// server is the replication id of the server, which changes with each start and each
	// failover. It is "" if the server does not report one.
	server string
}

func (r *Run) newest() evtid.ID {
	if len(r.Records) == 0 {
		return evtid.ID{}
	}
	return r.Records[len(r.Records)-1].ID
}

func (r *Run) readDeleted(reply any, err error) error {
	if isNoKey(err) {
		return nil
	}
	if err != nil {
		return err
	}
	info, err := countersOf(reply)
	r.Deleted = info.Deleted
	return err
}

func (r *Run) readServer(info any, err error) error {
	r.server = redisconn.InfoOf(info).Field("master_replid")
	if errors.Is(err, evtlog.ErrServer) {
		return nil // a hosted server may reject INFO
	}
	return err
}

// ReadRun returns up to n records above after, oldest first, to be archived. Their size is
// limited like that of a Page.
func (l *Log) ReadRun(ctx context.Context, after evtid.ID, n int) (run Run, err error) {
	if n <= 0 {
		return run, badArgument("ReadRun", "n", "it must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{
		command: "XRANGE", from: "(" + positionOf(after), to: "+", n: n,
		then: []followUp{
			{command{"XINFO", "STREAM", l.stream.Key()}, run.readDeleted},
			{command{"INFO", "replication"}, run.readServer},
		},
	})
	run.Records, run.Foreign = got.records, got.foreign
	run.More = wire.PageFull(got.records, n)
	return run, err
}

// Publish replaces the published watermark prev by w. The archive must have the records of
// run, which ends at w. published is false if another process has published meanwhile, or if
// the server has restarted or failed over since run was read: begin again with Compare.
func (l *Log) Publish(ctx context.Context, run Run, prev, w evtid.ID) (published bool, err error) {
	if !prev.Less(w) {
		return false, badArgument("Publish", "w", "it is not above the watermark before")
	}
	keys := []string{l.stream.Key(), l.stream.Trimmed(), l.stream.Archived(), l.stream.Rewound(), l.stream.OnceRestored(), l.stream.OnceArchived()}
	cmd := eval(publishScript, keys, textOf(prev), positionOf(prev), w.String(), run.server, positionOf(run.newest()), idsWithOnce(run.Records))
	return query(ctx, l, "publish watermark", cmd, redis.Bool)
}

// Checkpoint describes an archived stream at a moment when no other program had removed records
// from it. After a foreign trim it says how far back each group has to go. It is stored in Redis,
// so it outlives the process, and goes back in time with the stream.
type Checkpoint struct {
	// Trimmed is the trim mark: groups get the records up to it from the archive.
	Trimmed evtid.ID `json:"trimmed,omitzero"`
	// Oldest is the entry id of the oldest live record, "" for an empty stream.
	// Each trim by evtlog renews it, so its absence shows a trim by another program.
	Oldest string `json:"oldest"`
	// NextEntry is set for an empty stream: 1 plus the number of entries that it ever had.
	NextEntry int64 `json:"next_entry,omitzero"`
	// Groups has, by name, a position up to which the group has missed nothing. For other groups
	// that position is Trimmed.
	Groups map[string]evtid.ID `json:"groups,omitempty"`
}

// StreamHead is the old end of a stream.
type StreamHead struct {
	// Oldest is the oldest live record, the zero ID for an empty stream.
	Oldest evtid.ID
	// OldestUnbranded is true if another program has appended it.
	OldestUnbranded bool
	// Empty, Last, Deleted and Removed are read together, after Oldest. Empty is true if the stream
	// has no entry. Last and Deleted are those of [StreamInfo].
	Empty         bool
	Last, Deleted evtid.ID
	// Removed counts the entries that have left the stream.
	Removed int64
	// Trimmed and Rewound are the results of [Log.Trimmed] and [Log.Rewound].
	Trimmed, Rewound evtid.ID
	// Checkpoint is the last one that was saved, or the zero value.
	Checkpoint Checkpoint
}

// OldestRemoved reports whether the oldest record of the checkpoint has left the stream.
func (h StreamHead) OldestRemoved() bool {
	kept, err := evtid.ParseEntry(h.Checkpoint.Oldest)
	return err == nil && (h.Oldest.IsZero() || kept.Less(h.Oldest))
}

// RemovedSinceEmpty reports whether the stream was empty at the checkpoint, and has lost a newer entry.
func (h StreamHead) RemovedSinceEmpty() bool {
	return h.Checkpoint.NextEntry > 0 && h.Removed >= h.Checkpoint.NextEntry
}

// RemovedBeforeCheckpoint reports whether entries have left a stream that has no checkpoint yet. That is
// also true after a wipe, because [Log.Compare] adds and removes an entry to raise the stream's last id.
func (h StreamHead) RemovedBeforeCheckpoint() bool {
	return h.Checkpoint.Oldest == "" && h.Checkpoint.NextEntry == 0 && h.Removed > 0
}

// MayHaveForeignTrim reports whether the stream has lost entries that its checkpoint does not account for.
func (h StreamHead) MayHaveForeignTrim() bool {
	return h.RemovedBeforeCheckpoint() || h.OldestRemoved() || h.RemovedSinceEmpty()
}

// Head reads the old end of the stream. The marks are read after the oldest record, so they cover
// each trim by evtlog that Oldest shows.
func (l *Log) Head(ctx context.Context) (h StreamHead, err error) {
	oldest, _, err := l.Page(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return h, err
	}
	if len(oldest) > 0 {
		h.Oldest, h.OldestUnbranded = oldest[0].ID, oldest[0].Unbranded
	}
	info, err := l.counters(ctx)
	if err != nil {
		return h, err
	}
	h.Empty, h.Last, h.Deleted = info.Length == 0, info.Last, info.Deleted
	h.Removed = info.EntriesAdded - info.Length
	h.Checkpoint, err = l.checkpoint(ctx)
	if err != nil {
		return h, err
	}
	h.Trimmed, err = l.Trimmed(ctx)
	if err != nil {
		return h, err
	}
	h.Rewound, err = l.Rewound(ctx)
	return h, err
}

func (l *Log) checkpoint(ctx context.Context) (c Checkpoint, err error) {
	err = l.ask(ctx, "checkpoint", command{"GET", l.stream.Checkpoint()}, func(reply any) error {
		c = checkpointOf(reply)
		return nil
	})
	return c, err
}

func checkpointOf(reply any) (c Checkpoint) {
	text, _ := redis.Bytes(reply, nil)
	if json.Unmarshal(text, &c) != nil {
		return Checkpoint{} // safe: groups go back further
	}
	return c
}

// SaveCheckpoint replaces the checkpoint, also at the server's memory limit. It does nothing
// unless w is the published watermark.
func (l *Log) SaveCheckpoint(ctx context.Context, c Checkpoint, w evtid.ID) error {
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	keys := []string{l.stream.Key(), l.stream.Archived(), l.stream.Checkpoint()}
	return l.ask(ctx, "save checkpoint", eval(checkpointScript, keys, textOf(w), string(text)), nil)
}

// AdoptTrim lets the groups read a span from the archive that another program has trimmed. Each
// group goes back to its position in c. skipped are the groups that only other programs use, and
// that may have missed records. moved is true if a group went back. AdoptTrim does nothing
// unless w is the published watermark.
func (l *Log) AdoptTrim(ctx context.Context, span Span, w evtid.ID, c Checkpoint) (skipped []string, moved bool, err error) {
	err = l.with(ctx, "adopt trim", func(s *session) (err error) {
		var state rewindState
		state, skipped, err = l.rewind(s, span, w.String(), w, c.Groups)
		moved = state == rewindAdopted
		return err
	})
	return skipped, moved, err
}
