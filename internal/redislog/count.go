package redislog

import (
	"context"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
)

var countScript = script("count")

// Count is the number of records from First to Last, both included.
type Count struct {
	N           int64
	First, Last evtid.ID
	// Full is true if the count has ended at a limit.
	Full bool
}

// Count counts the first records of a span on the server, up to about the given numbers of records
// and bytes. N is 0 if the live stream has none of them, or may lack the first one.
func (l *Log) Count(ctx context.Context, span Span, records, bytes int) (c Count, err error) {
	cmd := eval(countScript, []string{l.stream.Key()}, span.After.Entry(), span.To.Entry(), records, bytes)
	err = l.ask(ctx, "count", cmd, func(reply any) (err error) {
		var first, last string
		values, _ := reply.([]any)
		if _, err = redis.Scan(values, &c.N, &first, &last, &c.Full); err != nil {
			return err
		}
		if c.First, err = floorPosition(first); err == nil {
			c.Last, err = floorPosition(last)
		}
		return err
	})
	return c, err
}

// MemoryUsage returns the server's estimate of the bytes of the live stream.
func (l *Log) MemoryUsage(ctx context.Context) (int64, error) {
	return query(ctx, l, "MEMORY USAGE", command{"MEMORY", "USAGE", l.stream.Key()}, redis.Int64)
}
