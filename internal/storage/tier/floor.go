package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// FloorEnd returns the highest ID that f marks as dropped or lost. A stream's watermark is never
// below that ID.
func FloorEnd(f archive.Floor) evtid.ID {
	if len(f.Lost) == 0 {
		return f.Dropped
	}
	return evtid.Later(f.Dropped, f.Lost[len(f.Lost)-1].Last)
}

// RaiseFloor merges the floor to into f, without lowering any boundary. ok is false if a new lost
// span would hide archived records, or would leave a hole between the watermark and the span.
func RaiseFloor(f, to archive.Floor, watermark evtid.ID) (_ archive.Floor, ok bool) {
	f.Owner = cmp.Or(f.Owner, to.Owner)
	f.Deleted = evtid.Later(f.Deleted, to.Deleted)
	f.Dropped = evtid.Later(f.Deleted, evtid.Later(f.Dropped, to.Dropped))
	for _, s := range to.Lost {
		after := evtid.Later(s.First.Prev(), f.Dropped)
		known := slices.ContainsFunc(f.Lost, func(l archive.Span) bool { return !after.Less(l.First.Prev()) && !l.Last.Less(s.Last) })
		if !known && after.Less(s.Last) && after != evtid.Later(watermark, FloorEnd(f)) {
			return f, false
		}
		f.Lost = Union(append(slices.Clone(f.Lost), s))
	}
	f.Lost = above(f.Lost, f.Deleted)
	return f, true
}

// FloorConflict returns the error for a floor that [RaiseFloor] has rejected.
func FloorConflict(stream evtlog.StreamName, to archive.Floor, watermark evtid.ID) error {
	return &archive.ConflictError{Stream: stream, Prev: to.Lost[len(to.Lost)-1].First.Prev(), Watermark: watermark}
}

// ReasonMissingObject explains why dropped records are unreachable if no object covers them.
const ReasonMissingObject = `their Parquet object is not in the bucket; use the correct bucket, or put the object back if you have a copy and then run "evtlog restore", which repeats later erasures and accepts any remaining loss`

const (
	reasonDeleted = "they have expired or were deleted; resume reading after them"
	reasonLost    = "they were unavailable when the archive was restored, repaired or copied; resume reading after them"
)

// PlanRead plans a read from an archive without a bucket. It returns the subranges of r to read, in
// order, and the error to report after them, if any. If r has a key, spans must hold the key's
// spans above f.Deleted. r.To must not be zero.
func PlanRead(stream evtlog.StreamName, f archive.Floor, spans []archive.Span, r archive.Range) (parts []archive.Range, end error) {
	if r.Key == "" {
		spans = []archive.Span{between(r.After, r.To)}
	}
	if dropped := Within(r, between(f.Deleted, f.Dropped)); len(Narrow(dropped, spans)) == 0 {
		f.Dropped = f.Deleted // the read needs nothing from the bucket
	}
	r, end = Clip(stream, f, r)
	return Narrow(r, spans), end
}

// Clip shortens r so that it stops, in the direction of the read, before the first deleted, dropped
// or lost ID. end is the GapError or FloorError to report at that point, or nil. The result is
// empty unless part.After < part.To. r.To must not be zero.
func Clip(stream evtlog.StreamName, f archive.Floor, r archive.Range) (part archive.Range, end error) {
	r.After = cmp.Or(r.After, f.Deleted)
	deleted, dropped := between(evtid.ID{}, f.Deleted), between(f.Deleted, f.Dropped)
	missing := Narrow(r, append([]archive.Span{deleted, dropped}, above(f.Lost, f.Dropped)...))
	if len(missing) == 0 {
		return r, nil
	}
	gap := missing[0]
	if r.Reverse {
		r.After = gap.To
	} else {
		r.To = gap.After
	}
	reason := reasonLost
	if gap.After.Less(f.Deleted) {
		reason = reasonDeleted
	} else if gap.After.Less(f.Dropped) {
		return r, &archive.FloorError{Stream: stream, Floor: f}
	}
	return r, &evtlog.GapError{Stream: stream, After: gap.After, To: gap.To, Reason: reason}
}

// Narrow intersects r with each of the ascending spans, and returns the non-empty results in the
// direction of r. r.To must not be zero.
func Narrow(r archive.Range, spans []archive.Span) (parts []archive.Range) {
	for _, s := range spans {
		if part := Within(r, s); part.After.Less(part.To) {
			parts = append(parts, part)
		}
	}
	if r.Reverse {
		slices.Reverse(parts)
	}
	return parts
}

// Covers reports whether a single one of the ascending spans contains all of r. r must not be
// empty.
func Covers(spans []archive.Span, r archive.Range) bool {
	parts := Narrow(r, spans)
	return len(parts) == 1 && parts[0] == r
}

// Contains reports whether one of the spans contains id.
func Contains(spans []archive.Span, id evtid.ID) bool {
	return slices.ContainsFunc(spans, func(s archive.Span) bool { return !id.Less(s.First) && !s.Last.Less(id) })
}

// between returns the span of after < id <= to, or the zero Span if it is empty.
func between(after, to evtid.ID) archive.Span {
	if !after.Less(to) {
		return archive.Span{}
	}
	return archive.Span{First: after.Next(), Last: to}
}

// Within returns the intersection of r and s, which is empty unless After < To. r.To must not be
// zero.
func Within(r archive.Range, s archive.Span) archive.Range {
	r.After, r.To = evtid.Later(r.After, s.First.Prev()), evtid.Earlier(r.To, s.Last)
	return r
}

// AsGap returns the gap that err reports, or nil.
func AsGap(err error) *evtlog.GapError {
	gap, _ := errors.AsType[*evtlog.GapError](err)
	return gap
}

// IsLoss reports whether the records of a gap were lost, as opposed to expired or deleted.
func IsLoss(gap *evtlog.GapError) bool { return gap.Reason == reasonLost }

// SkipGaps is like a.Read, but continues after deleted or lost records instead of yielding a
// GapError.
func SkipGaps(ctx context.Context, a archive.Archive, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		for done := false; !done; {
			done = true
			for rec, err := range a.Read(ctx, stream, r) {
				if gap := AsGap(err); gap != nil {
					r, done = r.Rest(gap.After, gap.To)
				} else if !yield(rec, err) {
					return
				}
			}
		}
	}
}

// CheckLimit validates the limit argument of [archive.Archive.Spans] and [archive.Archive.Keys]. The
// error wraps archive.ErrRejected.
func CheckLimit(limit int) error {
	if limit < 1 || limit > archive.MaxSpans {
		return fmt.Errorf("%w: limit %d must be between 1 and %d", archive.ErrRejected, limit, archive.MaxSpans)
	}
	return nil
}

// AllSpans returns all spans of r.Key within r, in the direction of r.
func AllSpans(ctx context.Context, a archive.Archive, stream evtlog.StreamName, r archive.Range) (all []archive.Span, err error) {
	for done := false; !done; {
		spans, err := a.Spans(ctx, stream, r, archive.MaxSpans)
		if err != nil {
			return nil, err
		}
		all = append(all, spans...)
		if len(spans) < archive.MaxSpans {
			break
		}
		last := spans[len(spans)-1]
		r, done = r.Rest(last.First.Prev(), last.Last)
	}
	return all, nil
}

// AllKeys yields the results of [archive.Archive.Keys], page after page. The pages grow, because many
// callers need only the first keys.
func AllKeys(ctx context.Context, a archive.Archive, stream evtlog.StreamName, prefix, after string) iter.Seq2[string, error] {
	const firstPage = 128
	return func(yield func(string, error) bool) {
		for after, limit := after, firstPage; ; limit = min(4*limit, archive.MaxKeys) {
			keys, err := a.Keys(ctx, stream, prefix, after, limit)
			if err != nil {
				yield("", err)
				return
			}
			for _, key := range keys {
				if !yield(key, nil) {
					return
				}
			}
			if len(keys) < limit {
				return
			}
			after = keys[limit-1]
		}
	}
}

// Union sorts spans in place, and joins those that overlap.
func Union(spans []archive.Span) []archive.Span {
	if len(spans) == 0 {
		return nil
	}
	slices.SortFunc(spans, func(a, b archive.Span) int { return a.First.Compare(b.First) })
	merged := spans[:1]
	for _, next := range spans[1:] {
		if last := &merged[len(merged)-1]; !last.Last.Less(next.First) {
			last.Last = evtid.Later(last.Last, next.Last)
		} else {
			merged = append(merged, next)
		}
	}
	return merged
}

// above returns a copy of the parts of spans above id.
func above(spans []archive.Span, id evtid.ID) (parts []archive.Span) {
	for _, s := range spans {
		if id.Less(s.Last) {
			parts = append(parts, archive.Span{First: evtid.Later(s.First, id.Next()), Last: s.Last})
		}
	}
	return parts
}

// maxCuts limits the number of interval boundaries in one call of Count.
const maxCuts = 1024

// CheckCuts validates the interval boundaries passed to [archive.Archive.Count]. The error wraps
// archive.ErrRejected.
func CheckCuts(cuts []evtid.ID) error {
	if len(cuts) < 2 || len(cuts) > maxCuts {
		return fmt.Errorf("%w: Count received %d IDs, but requires 2 to %d", archive.ErrRejected, len(cuts), maxCuts)
	}
	for i, cut := range cuts[1:] {
		if !cuts[i].Less(cut) {
			return fmt.Errorf("%w: the IDs for Count must be ascending, but %q follows %q", archive.ErrRejected, cut, cuts[i])
		}
	}
	return nil
}

// PlanCount returns the intervals that an archive can count without its bucket, newest first, for
// [FillCounts] to complete. If even the newest interval needs the bucket, the error is an
// [*archive.FloorError].
func PlanCount(stream evtlog.StreamName, f archive.Floor, cuts []evtid.ID) ([]archive.Count, error) {
	after, to := cuts[0], cuts[len(cuts)-1]
	switch {
	case f.Dropped == f.Deleted || !f.Deleted.Less(to):
		return Divide(after, to, cuts), nil
	case f.Dropped.Less(to):
		return Divide(f.Dropped, to, cuts), nil
	}
	return nil, &archive.FloorError{Stream: stream, Floor: f}
}

// Divide returns the intervals between consecutive cuts, clipped to after < ID <= to and ordered
// newest first. Their Records fields are zero.
func Divide(after, to evtid.ID, cuts []evtid.ID) (counts []archive.Count) {
	for i, cut := range slices.Backward(cuts[1:]) {
		if c := (archive.Count{After: evtid.Later(after, cuts[i]), To: evtid.Earlier(to, cut)}); c.After.Less(c.To) {
			counts = append(counts, c)
		}
	}
	return counts
}

// FillCounts sets Records in each of counts, which must be contiguous and ordered newest first.
// through must return the number of records at or below an ID, counted from any fixed starting
// point.
func FillCounts(counts []archive.Count, through func(evtid.ID) (int64, error)) error {
	high, err := through(counts[0].To)
	if err != nil {
		return err
	}
	for i, c := range counts {
		low, err := through(c.After)
		if err != nil {
			return err
		}
		counts[i].Records = high - low
		high = low
	}
	return nil
}

// Fetcher returns a function that reads one record of a stream. The ID must not be above the watermark.
func Fetcher(a archive.Archive, stream evtlog.StreamName) func(context.Context, evtid.ID) (r evtlog.Record, found bool, err error) {
	return func(ctx context.Context, id evtid.ID) (evtlog.Record, bool, error) {
		for r, err := range SkipGaps(ctx, a, stream, archive.Range{After: id.Prev(), To: id, AtLeast: id}) {
			return r, err == nil, err
		}
		return evtlog.Record{}, false, nil
	}
}
