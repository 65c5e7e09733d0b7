package redislog

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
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
		if span.After, err = floorPosition(after); err != nil {
			return err
		}
		span.To, err = floorPosition(to)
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
func (l *Log) TrimThrough(ctx context.Context, through, archived evtid.ID) (result TrimResult, err error) {
	if through.IsZero() || !archived.IsZero() && archived.Less(through) {
		return TrimResult{}, badArgument("TrimThrough", "through", "it is the zero id, or above the archive's watermark")
	}
	if result.Held, err = l.held(ctx, through, !archived.IsZero()); result.Held != nil {
		through = result.Held.Through
	}
	if err != nil || through.IsZero() {
		return result, err
	}
	keys := []string{l.stream.Key(), l.stream.Trimmed(), l.stream.Archived(), l.stream.Checkpoint(), l.stream.Rewound()}
	cmd := eval(trimScript, keys, through.Entry(), through.Next().Entry(), l.stream.Late(""), textOf(archived), l.stream.Adopted(), l.missedPrefix())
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
	through, err := floorPosition(texts[0])
	if err != nil {
		return false, err
	}
	r.Removed += intOr(list[1], 0)
	r.Through = evtid.Later(r.Through, through)
	for i := 1; i+2 < len(texts); i += 3 {
		at, err := floorPosition(texts[i+1])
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
