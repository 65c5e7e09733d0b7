package redislog

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// RejectRunningFills makes [Log.Fill] reject the records that were read from the archive until now. Call it
// after an erasure in the archive.
func (l *Log) RejectRunningFills(ctx context.Context) error {
	late, err := l.LateGroups(ctx)
	if err != nil || len(late) == 0 {
		return err
	}
	return l.ask(ctx, "count an erasure of", command{"INCR", l.stream.Erasures()}, nil)
}

// FindCopy removes the copies of records that groups have finished. It then returns a group that
// still has a copy of a matching record, with that record's id, or "".
func (l *Log) FindCopy(ctx context.Context, matches func(evtlog.Record) bool) (group string, id evtid.ID, err error) {
	groups, err := l.Groups(ctx)
	for _, g := range groups {
		if !g.HasLate {
			continue
		}
		if err := l.ask(ctx, "prune "+g.Name, eval(pruneScript, l.memberKeys(g.Name), g.Name), nil); err != nil {
			return "", id, err
		}
		if id, err = l.findNewest(ctx, l.stream.Late(g.Name), evtid.Max, matches); err != nil {
			return "", id, err
		} else if !id.IsZero() {
			return g.Name, id, nil
		}
	}
	return "", id, err
}

// FindNewest scans the live stream for the newest matching record at or below to. It returns the
// zero ID if none matches.
func (l *Log) FindNewest(ctx context.Context, to evtid.ID, matches func(evtlog.Record) bool) (evtid.ID, error) {
	return l.findNewest(ctx, l.stream.Key(), to, matches)
}

func (l *Log) findNewest(ctx context.Context, key string, to evtid.ID, matches func(evtlog.Record) bool) (evtid.ID, error) {
	for !to.IsZero() {
		page, err := l.readRange(ctx, rangeQuery{command: "XREVRANGE", key: key, from: to.Entry(), to: firstEntry, n: maxCount})
		if err != nil || len(page.records) == 0 {
			return evtid.ID{}, err
		}
		for _, r := range page.records {
			if matches(r) {
				return r.ID, nil
			}
			to = r.ID.Prev()
		}
	}
	return evtid.ID{}, nil
}
