package redislog

import (
	"context"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// firstEntry is the position of the first possible id. Reads begin there, so they leave
// out entries that another program added with an earlier position.
const firstEntry = "1704067200000-0"

// Last returns the stream's last-generated-id: the newest id that was ever
// appended, trimmed or not. It is the zero ID when the stream does not exist. A
// top that no EVT id can have is rounded down to the largest id below it.
func (l *Log) Last(ctx context.Context) (evtid.ID, error) {
	info, err := l.counters(ctx)
	return info.Last, err
}

// topOf reads last-generated-id out of a reply of XINFO STREAM.
func topOf(reply any) (evtid.ID, error) {
	top, err := redis.String(flatMap(reply)["last-generated-id"], nil)
	if err != nil {
		return evtid.ID{}, protocolError("no last-generated-id")
	}
	return floorPosition(top)
}

// Page returns up to n records with after < id <= to in mint order. watermark is the published
// watermark, read after the records, or the zero ID if none is published. If it is not above
// after, no record of the page is missing. A zero to selects nothing.
//
// A page may end before n if it has two or more records and 2 MiB of names and values. It never
// has more than 4 MiB and one record. Entries whose position is no EVT id are left out.
func (l *Log) Page(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, watermark evtid.ID, err error) {
	if n <= 0 {
		return nil, watermark, badArgument("Page", "n", "it must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{
		command: "XRANGE", from: lowerBound(after), to: to.Entry(), n: n,
		then: []followUp{{command{"GET", l.stream.Archived()}, func(published any, err error) error {
			watermark = publishedOf(published)
			return err
		}}},
	})
	return got.records, watermark, err
}

// PageBefore returns up to n records with after < id <= to, newest first. Errors
// and bounds are those of Page.
func (l *Log) PageBefore(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, err error) {
	if n <= 0 {
		return nil, badArgument("PageBefore", "n", "it must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{command: "XREVRANGE", from: to.Entry(), to: lowerBound(after), n: n})
	return got.records, err
}

// lowerBound is the exclusive bound of XRANGE, or the first position of all.
func lowerBound(after evtid.ID) string {
	if after.IsZero() {
		return firstEntry
	}
	return "(" + after.Entry()
}
