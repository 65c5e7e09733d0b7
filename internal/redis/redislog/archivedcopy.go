package redislog

import (
	"context"
	"fmt"
	"slices"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// ArchivedCopy returns the records that were archived from a span, or nil if Redis may lack any of
// them. It needs no archive, and so does not wait for recovery. The phase [Checking] is sufficient,
// because a Redis that has lost its newest writes has also lost the watermarks that covered them.
func (l *Log) ArchivedCopy(ctx context.Context, span Span) ([]evtlog.Record, error) {
	before, err := l.Epoch().State(ctx)
	if err != nil {
		return nil, err
	}
	if before.Phase == Missing || before.Phase == Diverged || before.Published.Less(span.To) {
		return nil, nil
	}
	restarts := l.Restarts()
	records, err := l.readSpan(ctx, span)
	if err != nil {
		return nil, err
	}
	removed, err := l.Removed(ctx)
	if err != nil {
		return nil, err
	}
	deleted, err := l.newestDeleted(ctx)
	if err != nil {
		return nil, err
	}
	after, err := l.Epoch().State(ctx)
	if err != nil {
		return nil, err
	}
	if after != before || l.Restarts() != restarts {
		return nil, fmt.Errorf("%s changed in Redis during the read; stop the programs that use the stream, and try again", l.stream)
	}
	if span.After.Less(evtid.Later(removed, deleted)) {
		return nil, nil
	}
	isUnarchivable := func(r evtlog.Record) bool { return evtlog.CheckSize(r.Fields) != nil }
	return slices.DeleteFunc(records, isUnarchivable), nil
}

func (l *Log) readSpan(ctx context.Context, span Span) (records []evtlog.Record, _ error) {
	for !span.Empty() {
		page, _, err := l.Page(ctx, span.After, span.To, maxCount)
		if err != nil {
			return nil, err
		}
		if len(page) == 0 {
			break
		}
		records = append(records, page...)
		span.After = page[len(page)-1].ID
	}
	return records, nil
}

// newestDeleted returns the highest ID that any client has deleted with XDEL, or the zero ID.
func (l *Log) newestDeleted(ctx context.Context) (id evtid.ID, err error) {
	err = l.exec(ctx, "XINFO STREAM", command{"XINFO", "STREAM", l.stream.Key()}, func(reply any) error {
		entry, err := redis.String(flatMap(reply)["max-deleted-entry-id"], nil)
		if err != nil {
			return protocolError("no max-deleted-entry-id")
		}
		id, err = idAtOrBelow(entry)
		return err
	})
	return id, err
}
