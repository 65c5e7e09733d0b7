package redislog

import (
	"context"
	"errors"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/paging"
	"github.com/evtlog/evtlog/internal/redisconn"
)

// The archive's watermark is published in Redis, once the archive has the records. No trim
// goes beyond it, so a reader knows that a live page above it is complete.
//
// If Redis restarts without its newest writes, the published watermark is an older one, below
// the archive's. Compare detects the loss by that. So that this works, a run is published only
// if the server has not restarted since the run was read (Run, Publish).

// PublishedWatermark returns the published watermark, or the zero ID if none is published.
func (l *Log) PublishedWatermark(ctx context.Context) (watermark evtid.ID, err error) {
	err = l.ask(ctx, "watermark", command{"GET", l.stream.Archived()}, func(reply any) error {
		watermark = publishedOf(reply)
		return nil
	})
	return watermark, err
}

// Rewound returns the archive's watermark at the moment when Redis was last found to have lost
// archived records, the zero ID if it never was. Records above it that were lost with them
// are in no archive.
func (l *Log) Rewound(ctx context.Context) (id evtid.ID, err error) {
	err = l.ask(ctx, "rewound", command{"GET", l.stream.Rewound()}, func(reply any) error {
		if position, ok := reply.([]byte); ok {
			id, err = floorPosition(string(position))
		}
		return err
	})
	return id, err
}

// Trimmed returns the id up to which evtlog has trimmed the stream, or the zero ID if it never
// has. Records up to that id may be missing.
func (l *Log) Trimmed(ctx context.Context) (through evtid.ID, err error) {
	err = l.ask(ctx, "trimmed", command{"XREVRANGE", l.stream.Trimmed(), "+", "-", "COUNT", 1}, func(reply any) error {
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
	err = l.ask(ctx, "compare watermark", command{"GET", l.stream.Archived()}, func(reply any) error {
		text, _ = redis.String(reply, nil)
		r.Published = publishedOf(reply)
		return nil
	})
	if err != nil || !r.Published.Less(w) {
		return r, err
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
	keys := []string{l.stream.Key(), l.stream.Trimmed(), l.stream.Archived(), l.stream.Rewound(), l.stream.OnceRestored()}
	cmd := eval(rewindScript, keys, published, positionOf(span.After), w.String(), span.To.Entry(), l.stream.Late(""), l.missedPrefix())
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
			return rewindDone, nil, protocolError("a rewind does not reply")
		}
		if state := rewindState(intOr(list[0], 0)); state != rewindUnfinished {
			skipped, err = words(list[1:])
			return state, skipped, err
		}
	}
}

// Run is a run of records as one server has them.
type Run struct {
	Records []evtlog.Record
	// Foreign are the entries among them that no EVT id can name; Entry.Raw is their
	// position.
	Foreign []Entry
	// More is true if there may be more records behind them.
	More bool
	// Deleted is that of [StreamInfo], read after the records.
	Deleted evtid.ID
	// server is the replication id of the server, which changes with each start and each
	// failover. It is "" if the server does not report one.
	server string
}

func (r *Run) newest() evtid.ID {
	if len(r.Records) == 0 {
		return evtid.ID{}
	}
	return r.Records[len(r.Records)-1].ID
}

func (r *Run) readDeleted(reply any, err error) error {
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

func (r *Run) readServer(info any, err error) error {
	r.server = redisconn.InfoOf(info).Field("master_replid")
	if errors.Is(err, evtlog.ErrServer) {
		return nil // a hosted server may reject INFO
	}
	return err
}

// ReadRun returns up to n records above after, oldest first, to be archived. Their size is
// limited like that of a Page.
func (l *Log) ReadRun(ctx context.Context, after evtid.ID, n int) (run Run, err error) {
	if n <= 0 {
		return run, badArgument("ReadRun", "n", "it must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{
		command: "XRANGE", from: "(" + positionOf(after), to: "+", n: n,
		then: []followUp{
			{command{"XINFO", "STREAM", l.stream.Key()}, run.readDeleted},
			{command{"INFO", "replication"}, run.readServer},
		},
	})
	run.Records, run.Foreign, run.More = got.records, got.foreign, paging.Full(got.records, n)
	return run, err
}

// Publish replaces the published watermark prev by w. The archive must have the records of
// run, which ends at w. published is false if another process has published meanwhile, or if
// the server has restarted or failed over since run was read: begin again with Compare.
func (l *Log) Publish(ctx context.Context, run Run, prev, w evtid.ID) (published bool, err error) {
	if !prev.Less(w) {
		return false, badArgument("Publish", "w", "it is not above the watermark before")
	}
	keys := []string{l.stream.Key(), l.stream.Trimmed(), l.stream.Archived(), l.stream.Rewound(), l.stream.OnceRestored(), l.stream.OnceArchived()}
	cmd := eval(publishScript, keys, textOf(prev), positionOf(prev), w.String(), run.server, positionOf(run.newest()), idsWithOnce(run.Records))
	return query(ctx, l, "publish watermark", cmd, redis.Bool)
}
