package redislog

import (
	"context"
	"errors"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// After archiving a batch of records, the archiver publishes the new watermark in Redis. No trim
// passes the published watermark, so readers know that Redis is complete above it.
//
// If Redis loses its newest writes, the published watermark falls behind the archive's, which is
// how [Log.Compare] detects the loss. [Log.Publish] therefore refuses a batch that was read before
// a restart, since publishing it would hide the loss.

// PublishedWatermark returns the published watermark, or the zero ID if none is published.
func (l *Log) PublishedWatermark(ctx context.Context) (watermark evtid.ID, err error) {
	err = l.exec(ctx, "watermark", command{"GET", l.stream.Archived()}, func(reply any) error {
		watermark = publishedOf(reply)
		return nil
	})
	return watermark, err
}

// Rewound returns the archive's watermark at the moment when Redis was last found to have lost
// archived records, the zero ID if it never was. Records above it that were lost with them
// are in no archive.
func (l *Log) Rewound(ctx context.Context) (id evtid.ID, err error) {
	err = l.exec(ctx, "rewound", command{"GET", RewindMarkKey(l.stream)}, func(reply any) error {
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
	err = l.exec(ctx, "compare watermark", command{"GET", l.stream.Archived()}, func(reply any) error {
		text, _ = redis.String(reply, nil)
		r.Published = publishedOf(reply)
		return nil
	})
	if err != nil {
		return r, err
	}
	if !r.Published.Less(w) {
		return r, nil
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
	keys := []string{l.stream.Key(), TrimMarkKey(l.stream), l.stream.Archived(), RewindMarkKey(l.stream), IdempotencyRestoredKey(l.stream)}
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
			return rewindDone, nil, protocolError("malformed reply from the rewind script")
		}
		if state := rewindState(intOr(list[0], 0)); state != rewindUnfinished {
			skipped, err = stringsOf(list[1:])
			return state, skipped, err
		}
	}
}

// Batch is a sequence of records that was read from Redis to be archived.
type Batch struct {
	Records []evtlog.Record
	// Foreign contains the entries in the same range whose IDs are not valid record IDs.
	Foreign []Entry
	// More is true if further records may follow.
	More bool
	// Deleted is that of [StreamInfo], read after the records.
	Deleted evtid.ID
	// server is the replication ID of the server, which changes with each start and each
	// failover. It is "" if the server does not report one.
	server string
}

func (r *Batch) newest() evtid.ID {
	if len(r.Records) == 0 {
		return evtid.ID{}
	}
	return r.Records[len(r.Records)-1].ID
}

func (r *Batch) readDeleted(reply any, err error) error {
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

func (r *Batch) readServer(info any, err error) error {
	r.server = redisconn.InfoOf(info).Field("master_replid")
	if errors.Is(err, evtlog.ErrServer) {
		return nil // a hosted server may reject INFO
	}
	return err
}

// ReadBatch returns up to n records above after, oldest first, to be archived. Their size is
// limited like that of a Page.
func (l *Log) ReadBatch(ctx context.Context, after evtid.ID, n int) (batch Batch, err error) {
	if n <= 0 {
		return batch, badArgument("ReadBatch", "n", "must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{
		command: "XRANGE", from: "(" + positionOf(after), to: "+", n: n,
		then: []followUp{
			{command{"XINFO", "STREAM", l.stream.Key()}, batch.readDeleted},
			{command{"INFO", "replication"}, batch.readServer},
		},
	})
	batch.Records, batch.Foreign = got.records, got.foreign
	batch.More = wire.PageFull(got.records, n)
	return batch, err
}

// Publish advances the published watermark from prev to w, after batch has been archived. published
// is false if another process has published first, or if Redis has restarted or failed over since
// the batch was read. The caller must then call [Log.Compare].
func (l *Log) Publish(ctx context.Context, batch Batch, prev, w evtid.ID) (published bool, err error) {
	if !prev.Less(w) {
		return false, badArgument("Publish", "w", "must be above the previous watermark")
	}
	keys := []string{l.stream.Key(), TrimMarkKey(l.stream), l.stream.Archived(), RewindMarkKey(l.stream), IdempotencyRestoredKey(l.stream), IdempotencyArchivedKey(l.stream)}
	cmd := eval(publishScript, keys, textOf(prev), positionOf(prev), w.String(), batch.server, positionOf(batch.newest()), "")
	return query(ctx, l, "publish watermark", cmd, redis.Bool)
}
