package history

import (
	"context"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/segment"
)

// Erase removes the archived records with these keys, and returns their number. It moves all
// archived records to the bucket, and rewrites the objects that have a key. Without keys it only
// uploads, and drops nothing. After an error, call it again.
//
// It does not reach Redis. Use runtime.Stream.Erase, which does, and which calls this.
func (a *Archive) Erase(ctx context.Context, stream evtlog.StreamName, keys ...string) (erased int, err error) {
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return 0, err
	}
	q := segment.Query{Keys: map[string]bool{}}
	var spans []archive.Span
	for _, key := range keys {
		found, err := a.Spans(ctx, stream, key, w)
		if err != nil {
			return 0, err
		}
		if len(found) > 0 {
			// A file frees only whole commits, and only w is known to be the end of one.
			q.Keys[key], q.To, spans = true, w, append(spans, found...)
		}
	}
	// Also without spans: expired records have none, and may still be in the bucket.
	if err := a.tend(ctx, stream, w, q.To); err != nil {
		return 0, a.wrap(err)
	}
	defer a.usages.Delete(stream)
	err = a.withFloor(ctx, stream, func(archive.Floor) error {
		list, err := a.listAll(ctx, stream)
		for _, o := range overlapping(list, spans) {
			n, err := a.remove(ctx, o, q)
			if err != nil {
				return err
			}
			erased += n
		}
		return err
	})
	return erased, a.wrap(err)
}

// overlapping returns the segments that may have ids of the spans, newest first: an upload may soon
// replace the newest one.
func overlapping(list []listed, spans []archive.Span) (found []listed) {
	end := evtid.Max
	for _, o := range slices.Backward(list) {
		if slices.ContainsFunc(spans, func(s archive.Span) bool { return o.prev.Less(s.Last) && !end.Less(s.First) }) {
			found = append(found, o)
		}
		end = o.prev
	}
	return found
}

// remove rewrites a segment without the records of a query, if it has any, and returns their number.
func (a *Archive) remove(ctx context.Context, o listed, q segment.Query) (int, error) {
	s, err := a.open(ctx, o)
	if err != nil {
		return 0, err
	}
	found, err := s.Read(q)
	if err != nil || len(found) == 0 {
		return 0, err
	}
	records, err := s.Read(segment.Query{To: evtid.Max})
	if err != nil {
		return 0, err
	}
	return len(found), a.put(ctx, s, slices.DeleteFunc(records, q.Matches))
}
