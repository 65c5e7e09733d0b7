package redislog

import (
	"cmp"
	"context"

	"github.com/evtlog/evtlog/evtid"
)

// The number of entries that have left a stream is Redis's count of added entries minus the stream's
// length. Each script that removes entries adds their number to the field "own" of [RemovedKey].
// The rest is the work of other Redis clients, for example with XTRIM, MAXLEN or XDEL. Once evtlog has
// dealt with such removals, it adds them to the field "others".

var removalsScript = checkedScript("deliveries", "shared", "removed", "removals")

// Removals describes entries that other Redis clients have removed. Redis does not know their IDs, so
// the span can also contain records that still exist.
type Removals struct {
	Span
	Entries int64
}

// AcceptRemovals returns the removals by other Redis clients since the last call or rollback. The span
// is empty if none of them was above the trim mark.
//
// AcceptRemovals raises the trim mark over the archived part of the span, so that groups which have
// not reached those records receive them from the archive. A group that has passed them is not moved
// back. The error is [evtlog.ErrRecovering] if the given state, which must be ready, is out of date.
func (l *Log) AcceptRemovals(ctx context.Context, in State) (r Removals, err error) {
	keys := []string{l.stream.Key(), TrimMarkKey(l.stream), l.stream.Archived(), LastIDsKey(l.stream)}
	cmd := l.evalIn(in, removalsScript, keys, textOf(in.Published), positionOf(in.Published), l.stream.CatchUpStream(""))
	var after, to string
	for again := true; again; {
		err := l.exec(ctx, "count the removals from", cmd, func(reply any) error {
			return scan(reply, &again, &r.Entries, &after, &to)
		})
		if err != nil {
			return Removals{}, err
		}
	}
	if r.Entries <= 0 { // XSETID can lower Redis's count
		return Removals{}, nil
	}
	r.After, err = idAtOrBelow(after)
	if err != nil {
		return Removals{}, err
	}
	r.To, err = idAtOrBelow(to)
	return r, err
}

// EpochInfo contains fields of the epoch hash, and the count of removals. Unlike a [State], it does not
// prove that the epoch is current, so it is suitable only for reports.
type EpochInfo struct {
	// Epoch and RolledBack are described at [State].
	Epoch      string
	RolledBack evtid.ID
	// Commit is that of [Settings], if HasSettings is true.
	HasSettings, Commit bool
	// Removed counts the entries that evtlog has removed. accepted counts the removals of other Redis
	// clients that evtlog has dealt with.
	Removed, accepted int64
}

// EpochInfo uses no script, so it needs no write permission.
func (l *Log) EpochInfo(ctx context.Context) (e EpochInfo, err error) {
	var rolledBack, identity string
	err = l.with(ctx, "read the epoch of", func(s *session) error {
		replies, err := s.pipelineAll(
			command{"HMGET", EpochKey(l.stream), "epoch", "rolled_back", "archive", "commit"},
			command{"HMGET", RemovedKey(l.stream), "own", "others"},
		)
		if err != nil {
			return err
		}
		if err := scan(replies[1], &e.Removed, &e.accepted); err != nil {
			return err
		}
		return scan(replies[0], &e.Epoch, &rolledBack, &identity, &e.Commit)
	})
	if err != nil {
		return e, err
	}
	e.HasSettings = identity != ""
	e.RolledBack, err = idAtOrBelow(cmp.Or(rolledBack, "0-0"))
	return e, err
}
