package logreader

import (
	"context"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// ReadFunc is [Reader.ReadKey] or [Reader.ReadVisible]. An empty key means the whole stream.
type ReadFunc func(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error]

// LastID returns the ID of the key's newest record, or the zero ID.
func LastID(ctx context.Context, read ReadFunc, key string) (evtlog.ID, error) {
	last, err := LastRecordThrough(ctx, read, key, evtid.Max)
	return last.ID, err
}

// LastRecordThrough returns the ID and the Source of the key's newest record whose ID is at most to.
func LastRecordThrough(ctx context.Context, read ReadFunc, key string, to evtlog.ID) (evtlog.Record, error) {
	last, err := FirstRecord(ctx, read, key, evtlog.Window{To: to, Reverse: true})
	gap := tier.AsGap(err)
	switch {
	case gap == nil:
		return last, err
	case gap.After.IsZero():
		return evtlog.Record{}, nil
	}
	return LastRecordThrough(ctx, read, key, gap.After)
}

// FirstRecord returns the ID and the Source of the first record that a read yields, or the zero Record.
func FirstRecord(ctx context.Context, read ReadFunc, key string, w evtlog.Window) (evtlog.Record, error) {
	w.Limit = 1
	for r, err := range read(ctx, key, w) {
		return evtlog.Record{ID: r.ID, Source: r.Source}, err
	}
	return evtlog.Record{}, nil
}
