package redislog

import (
	"context"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
)

// ClaimCursor is the position of a search for entries of silent members. The zero value
// begins at the oldest entry. After the newest one, the search begins again.
type ClaimCursor struct {
	// KeepTrimmed leaves entries pending that another program has trimmed from the live stream.
	// Set it if the stream is archived: the archiver delivers them again, or calls MarkGone.
	KeepTrimmed bool
	live, late  string
}

// ClaimIdle takes over up to count entries of the late stream, and as many of the live
// one, that no member has touched for minIdle. It counts no delivery. deleted are entries
// whose bodies another program removed while they were pending: they are not pending any
// more, and only this reply names them.
func (l *Log) ClaimIdle(ctx context.Context, group, member string, minIdle time.Duration, cursor *ClaimCursor, count int) (claimed, deleted []PendingEntry, err error) {
	claim := func(key, from string) command {
		if from == "" || from == "0-0" {
			from = "0"
		}
		if cursor.KeepTrimmed && key == l.stream.Key() {
			return eval(claimScript, l.memberKeys(group), group, member, millis(minIdle), from, count)
		}
		return command{"XAUTOCLAIM", key, group, member, millis(minIdle), from, "COUNT", count, "JUSTID"}
	}
	err = l.with(ctx, "claim "+group+"/"+member, func(s *session) error {
		replies, err := s.all(claim(l.stream.Late(group), cursor.late), claim(l.stream.Key(), cursor.live))
		if err != nil {
			return err
		}
		for i, at := range []*string{&cursor.late, &cursor.live} {
			taken, gone, err := claimedOf(replies[i], at, i == 0)
			if err != nil {
				return err
			}
			claimed, deleted = append(claimed, taken...), append(deleted, gone...)
		}
		return nil
	})
	return claimed, deleted, err
}

// claimedOf reads "[cursor, ids, deleted ids]".
func claimedOf(reply any, cursor *string, late bool) (claimed, deleted []PendingEntry, err error) {
	var taken, gone any
	if err := scan(reply, cursor, &taken, &gone); err != nil {
		return nil, nil, err
	}
	if claimed, err = entriesOf(taken, late); err != nil {
		return claimed, nil, err
	}
	deleted, err = entriesOf(gone, late)
	return claimed, deleted, err
}

// entriesOf reads a list of entry ids.
func entriesOf(reply any, late bool) (entries []PendingEntry, err error) {
	ids, err := words(reply)
	for _, text := range ids {
		id, raw, err := entryID(text)
		if err != nil {
			return nil, err
		}
		entries = append(entries, PendingEntry{ID: id, Raw: raw, Late: late})
	}
	return entries, err
}

// MarkGone lets the members of a group report its pending entries up to through as lost: another
// program has trimmed them, and the archive lacks them. It does nothing unless w is the published
// watermark.
func (l *Log) MarkGone(ctx context.Context, group string, through, w evtid.ID) (err error) {
	cmd := eval(markGoneScript, append(l.memberKeys(group), l.stream.Archived()), group, positionOf(through), textOf(w))
	for again := true; again && err == nil; {
		again, err = query(ctx, l, "mark gone "+group, cmd, redis.Bool)
	}
	return err
}

// Renew renews the member's claim on entries that it works on: their idle time starts
// again, so that no other member takes them over. owned are those that are still the
// member's.
func (l *Log) Renew(ctx context.Context, group, member string, ids []evtid.ID) (owned []evtid.ID, err error) {
	return l.touch(ctx, "renew", group, member, ids, 0, 0)
}

// Release gives back entries that were read and did not reach a handler. Their delivery is
// not counted, and their idle time is set to idle. If that is the MinIdle of the other
// members, one of them takes the entries over at once.
func (l *Log) Release(ctx context.Context, group, member string, ids []evtid.ID, idle time.Duration) error {
	_, err := l.touch(ctx, "release", group, member, ids, idle, 1)
	return err
}

func (l *Log) touch(ctx context.Context, op, group, member string, ids []evtid.ID, idle time.Duration, uncounted int) (owned []evtid.ID, err error) {
	if len(ids) == 0 {
		return nil, nil
	}
	cmd := eval(touchScript, l.memberKeys(group), group, member, idle.Milliseconds(), uncounted)
	for _, id := range ids {
		cmd = append(cmd, id.Entry())
	}
	err = l.ask(ctx, op+" "+group+"/"+member, cmd, func(reply any) error {
		entries, err := entriesOf(reply, false)
		for _, e := range entries {
			owned = append(owned, e.ID)
		}
		return err
	})
	return owned, err
}
