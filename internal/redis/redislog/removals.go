package redislog

import (
	"context"
)

// The number of entries that have left a stream is Redis's count of added entries minus the stream's
// length. Each script that removes entries adds their number to the field "own" of [RemovedKey].
// The rest is the work of other Redis clients, for example with XTRIM, MAXLEN or XDEL. Once evtlog has
// dealt with such removals, it adds them to the field "others".
//
// A group loses no archived record to such a removal. The trim mark is raised over the removed records
// (lib/cover.lua), so that groups receive their unread records from the archive as after any trim. Pending
// entries move to the catch-up stream as placeholders, until the archiver calls [CatchUp.RestorePending].

var (
	removalsScript       = script("removals")
	protectScript        = script("protect")
	requestRestoreScript = script("request_restore")
	restorePendingScript = script("restore_pending")
)

// Removals describes entries that other Redis clients have removed.
type Removals struct {
	// Span covers the entries that may have been removed before they were archived. Redis does not know
	// their IDs, so the span can also contain records that still exist.
	Span
	// Entries counts all removed entries, including archived ones.
	Entries int64
	// RestoreRequests is above zero if the caller must call [CatchUp.RestorePending].
	RestoreRequests int64
}

// watchesRemovals reports whether the stream is archived, and other Redis clients can reach it.
func (l *Log) watchesRemovals() bool { return l.archived && !l.client.private }

// protectCommand returns the script that must directly precede each claim and each read of new
// records, in the same network write. Those commands would otherwise pass removed records before the
// archiver notices. A transaction is no alternative, because it can neither block nor run
// at Redis's memory limit.
func (l *Log) protectCommand(group string) command {
	s := l.stream
	keys := []string{s.Key(), RemovedKey(s), TrimMarkKey(s), CommittedKey(s), LastIDsKey(s), EpochKey(s)}
	return eval(protectScript, keys, group, s.CatchUpStream(""))
}

// AcceptRemovals returns the removals by other Redis clients since the last call or rollback, and raises
// the trim mark over the archived ones. The error is [evtlog.ErrRecovering] if the given state, which
// must be ready, is out of date.
func (l *Log) AcceptRemovals(ctx context.Context, in State) (r Removals, err error) {
	keys := []string{l.stream.Key(), TrimMarkKey(l.stream), l.stream.Archived(), LastIDsKey(l.stream)}
	cmd := l.evalIn(in, removalsScript, keys, textOf(in.Published), positionOf(in.Published), l.stream.CatchUpStream(""))
	var after, to string
	for again := true; again; {
		err := l.exec(ctx, "count the removals from", cmd, func(reply any) error {
			return scan(reply, &again, &r.Entries, &after, &to, &r.RestoreRequests)
		})
		if err != nil {
			return Removals{}, err
		}
	}
	if r.Entries <= 0 { // XSETID can lower Redis's count
		return Removals{RestoreRequests: r.RestoreRequests}, nil
	}
	r.After, err = idAtOrBelow(after)
	if err != nil {
		return Removals{}, err
	}
	r.To, err = idAtOrBelow(to)
	return r, err
}
