package redislog

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// The reads in this file are followed by the epoch check in the same round trip. For an archived
// stream, a result is valid only if the stream stayed ready in one epoch, which the caller must check
// with [State.Continues]. If nothing indicates that the stream has an archive, the check runs no
// script, and sets only State.Phase.

// PageQuery selects one page of records. To and Limit must be set.
type PageQuery struct {
	evtlog.Window
	// Key is "" for the records of all keys.
	Key string
	// SkipArchived allows an incomplete page if the published watermark is above After, because the
	// caller will then read the archive instead.
	SkipArchived bool
}

// ReadPage returns a page like that of [Log.Page] or [Log.PageBefore], and the stream's state after it.
func (l *Log) ReadPage(ctx context.Context, q PageQuery) ([]evtlog.Record, State, error) {
	if q.Limit <= 0 {
		return nil, State{}, badArgument("ReadPage", "Limit", "must be positive")
	}
	if q.Key != "" {
		return l.KeyIndex().readPage(ctx, q)
	}
	check := trailingCheck{log: l}
	r := rangeQuery{command: "XRANGE", from: lowerBound(q.After), to: q.To.Entry(), n: q.Limit, then: []followUp{{check.command(), check.receive}}}
	if q.Reverse {
		r.command, r.from, r.to = "XREVRANGE", r.to, r.from
	}
	page, err := l.readRange(ctx, r)
	if err != nil {
		return nil, State{}, err
	}
	state, err := check.result(ctx)
	return page.records, state, err
}

// End returns the result of [Log.Last], and the stream's state after it.
func (l *Log) End(ctx context.Context) (last evtid.ID, state State, err error) {
	check := trailingCheck{log: l}
	err = l.with(ctx, "XINFO STREAM", func(s *session) error {
		replies, err := s.pipeline(command{"XINFO", "STREAM", l.stream.Key()}, check.command())
		if err != nil {
			return err
		}
		last, err = evtid.ID{}, firstError(replies[0])
		if err == nil {
			last, err = topOf(replies[0])
		}
		if err != nil && !isNoKey(err) {
			return err
		}
		return check.receive(replies[1], firstError(replies[1]))
	})
	if err != nil {
		return last, state, err
	}
	state, err = check.result(ctx)
	return last, state, err
}

// ArchiveOnly returns the ID up to which records must be read from the archive. Entries that Redis
// still has in that range may be incomplete, or may never have been archived.
func (s State) ArchiveOnly() evtid.ID {
	return evtid.Earlier(evtid.Later(s.Trimmed, s.Deleted), s.Published)
}

// trailingCheck is the epoch check at the end of a pipeline.
type trailingCheck struct {
	log   *Log
	state State
	// foundArchive is true if the stream is archived although its handle does not say so.
	foundArchive bool
}

func (c *trailingCheck) command() command {
	if c.log.watchesRemovals() {
		return append(c.log.Epoch().stateCommand(), true) // with State.Deleted
	}
	if c.log.archived {
		return c.log.Epoch().stateCommand()
	}
	return command{"EXISTS", EpochKey(c.log.stream), c.log.stream.Archived()}
}

func (c *trailingCheck) receive(reply any, err error) error {
	if c.log.archived {
		c.state, err = stateOf(reply, err)
		return err
	}
	c.state, c.foundArchive = State{Phase: Missing}, intOr(reply, 0) > 0
	return err
}

func (c *trailingCheck) result(ctx context.Context) (State, error) {
	if c.foundArchive {
		return c.log.Epoch().State(ctx)
	}
	return c.state, nil
}
