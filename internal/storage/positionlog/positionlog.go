// Package positionlog finds the archived records that make up one snapshot of group positions.
//
// A snapshot is usually one record of the stream [evtlog.StreamName.Positions]. A larger snapshot
// continues in further records, which name its first one. docs/contributing/formats/wire.md describes their content.
// The checkpoints in [evtlog.StreamName.Deadlines] are divided in the same way.
package positionlog

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// FirstField is the field in which a continuation record stores the ID of its snapshot's first record.
const FirstField = "first"

// Read returns the records of the snapshot that ends with the record last, oldest first. The error wraps
// [evtlog.ErrGap] if the archive has dropped the snapshot, because a newer one exists or the stream was deleted.
func Read(ctx context.Context, a archive.Archive, positions evtlog.StreamName, last evtid.ID) ([]evtlog.Record, error) {
	records, err := readRange(ctx, a, positions, last, last)
	if err != nil {
		return nil, err
	}
	text, continued := records[0].Get(FirstField)
	if !continued {
		return records, nil
	}
	first, err := evtid.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("invalid group positions in record %s of %s: %w", last, positions, err)
	}
	return readRange(ctx, a, positions, first, last)
}

// readRange returns the records from first through last, or an error if first is missing.
func readRange(ctx context.Context, a archive.Archive, positions evtlog.StreamName, first, last evtid.ID) (records []evtlog.Record, err error) {
	for r, err := range a.Read(ctx, positions, archive.Range{After: first.Prev(), To: last, AtLeast: last}) {
		if err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	if len(records) == 0 && first.Prev().IsZero() { // a read from the start skips dropped records without an error
		return nil, &evtlog.GapError{Stream: positions, To: last, Reason: "they were replaced or deleted"}
	}
	if len(records) == 0 || records[0].ID != first {
		return nil, fmt.Errorf(`group positions in %s are incomplete: record %s is missing; run "evtlog archive verify"`, positions, first)
	}
	return records, nil
}
