package redislog

import (
	"context"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// After archiving a batch of records, the archiver publishes the new watermark in Redis. No trim
// passes the published watermark, so readers know that Redis is complete above it.

// PublishedWatermark returns the published watermark, or the zero ID if none is published.
func (l *Log) PublishedWatermark(ctx context.Context) (watermark evtid.ID, err error) {
	err = l.exec(ctx, "watermark", command{"GET", l.stream.Archived()}, func(reply any) error {
		watermark = publishedOf(reply)
		return nil
	})
	return watermark, err
}

// Trimmed returns the ID up to which evtlog has trimmed the stream, or the zero ID if it never
// has. Records up to that ID may be missing.
func (l *Log) Trimmed(ctx context.Context) (through evtid.ID, err error) {
	err = l.exec(ctx, "trimmed", command{"XREVRANGE", TrimMarkKey(l.stream), "+", "-", "COUNT", 1}, func(reply any) error {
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

// Batch is a sequence of records that was read from Redis to be archived.
type Batch struct {
	Records []evtlog.Record
	// Foreign contains the entries in the same range whose IDs are not valid record IDs.
	Foreign []Entry
	// More is true if further records may follow.
	More bool
	// State was read after the records, which are valid only if it continues an earlier state.
	State State
}

// ReadBatch returns up to n records above after, oldest first, to be archived. Their size is
// limited like that of a Page.
func (l *Log) ReadBatch(ctx context.Context, after evtid.ID, n int) (batch Batch, err error) {
	if n <= 0 {
		return batch, badArgument("ReadBatch", "n", "must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{
		command: "XRANGE", from: "(" + positionOf(after), to: "+", n: n,
		then: []followUp{{l.Epoch().stateCommand(), func(reply any, err error) error {
			batch.State, err = stateOf(reply, err)
			return err
		}}},
	})
	batch.Records, batch.Foreign = got.records, got.foreign
	batch.More = wire.PageFull(got.records, n)
	return batch, err
}

// PublishWatermark raises the published watermark to w. Call it after archiving a batch, and pass the
// ready state in which the batch was read. It returns [evtlog.ErrRecovering] if the epoch or the
// published watermark has changed since that state.
func (l *Log) PublishWatermark(ctx context.Context, in State, w evtid.ID) error {
	return l.publish(ctx, in, w)
}

func (l *Log) publish(ctx context.Context, in State, w evtid.ID, fields ...any) error {
	if w.Less(in.Published) {
		return badArgument("PublishWatermark", "w", "must not be below the published watermark")
	}
	keys := []string{l.stream.Key(), l.stream.Archived(), CommittedKey(l.stream), UndoKey(l.stream)}
	args := append([]any{textOf(in.Published), textOf(w), positionOf(in.Published), positionOf(w)}, fields...)
	return l.exec(ctx, "publish the watermark of", l.evalIn(in, publishWatermarkScript, keys, args...), nil)
}
