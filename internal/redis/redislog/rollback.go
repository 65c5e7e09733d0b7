package redislog

import (
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// This file contains the writes with which package recovery rolls back a stream that has diverged
// from its archive. They work at Redis's memory limit, and return [evtlog.ErrRecovering] if the
// given epoch has ended.

var (
	divergeScript     = script("diverge")
	undoScript        = script("undo")
	restoreKeysScript = script("restore_keys")
	keysMissingScript = script("keys_missing")
)

// Diverge begins a new epoch in the phase [Diverged], and raises the stream's last ID and the trim
// mark to the archive's watermark w. skipped lists the groups of other Redis clients, which may miss
// the records between the two watermarks.
//
// Diverge also forgets which entries other Redis clients have removed so far, for example with XTRIM, so
// that [Log.AcceptRemovals] does not report them. If keepRemovals is true, those removals are still
// reported.
func (l *Log) Diverge(ctx context.Context, in State, w evtid.ID, keepRemovals bool) (next State, skipped []string, err error) {
	next = in
	next.Phase, next.Epoch = Diverged, rand.Text()
	next.Trimmed, next.RolledBack = evtid.Later(in.Trimmed, w), w
	keys := []string{l.stream.Key(), l.stream.Archived(), TrimMarkKey(l.stream)}
	cmd := l.evalIn(in, divergeScript, keys,
		textOf(in.Published), positionOf(in.Published), positionOf(w), next.Epoch, l.stream.CatchUpStream(""), l.missedPrefix(), keepRemovals)
	skipped, err = query(ctx, l, "roll back", cmd, redis.Strings)
	return next, skipped, err
}

// Undone describes the records that [Log.Undo] has deleted. The span can also contain plain
// appends, which remain.
type Undone struct {
	Span
	Records int
}

// Undo reverts the idempotency keys of the atomic appends above the published
// watermark, deletes their records above the archive's watermark w, and drops the key index. The
// result is valid even after an error.
func (l *Log) Undo(ctx context.Context, in State, w evtid.ID) (undone Undone, err error) {
	keys := []string{l.stream.Key(), UndoKey(l.stream), IndexKey(l.stream), LastIDsKey(l.stream)}
	cmd := l.evalIn(in, undoScript, keys, positionOf(in.Published), positionOf(w))
	for again := true; again; {
		reply, err := query(ctx, l, "undo atomic appends to", cmd, redis.Values)
		if err != nil {
			return undone, err
		}
		if err := scan(reply, &again); err != nil {
			return undone, err
		}
		for _, call := range reply[1:] {
			if err := undone.add(call); err != nil {
				return undone, err
			}
		}
	}
	return undone, nil
}

// add extends u by the records of an older call of atomic.lua.
func (u *Undone) add(call any) error {
	var firstEntry, lastEntry string
	var records int
	if err := scan(call, &firstEntry, &lastEntry, &records); err != nil {
		return err
	}
	first, firstErr := idAtOrBelow(firstEntry)
	last, lastErr := idAtOrBelow(lastEntry)
	u.Span = Span{After: first.Prev(), To: evtid.Later(u.To, last)}
	u.Records += records
	return errors.Join(firstErr, lastErr)
}

// keysPerRestore is how many keys one script sets, so that it takes about two milliseconds.
const keysPerRestore = 500

// RestoreKeys restores the idempotency keys that archived records carry. The
// records must be in ID order. remaining returns the rest of a record's idempotency window.
func (l *Log) RestoreKeys(ctx context.Context, in State, records iter.Seq2[evtlog.Record, error], remaining func(evtid.ID) time.Duration) error {
	keys := []string{l.stream.Key()}
	var args []any
	flush := func() error {
		cmd := l.evalIn(in, restoreKeysScript, keys, args...)
		keys, args = keys[:1], args[:0]
		return l.exec(ctx, "restore the idempotency keys of", cmd, nil)
	}
	for r, err := range records {
		if err != nil {
			return err
		}
		tag, ok := wire.ParseIdempotencyTag(r)
		if !ok {
			continue
		}
		keys = append(keys, IdempotencyKey(l.stream, tag.Hash))
		args = append(args, r.ID.Entry()+" "+tag.Digest, millis(remaining(r.ID)))
		if len(keys) <= keysPerRestore {
			continue
		}
		if err := flush(); err != nil {
			return err
		}
	}
	return flush()
}

// SetKeysMissing sets [State.KeysMissing], which outlasts the epoch.
func (l *Log) SetKeysMissing(ctx context.Context, in State, through evtid.ID) error {
	cmd := l.evalIn(in, keysMissingScript, []string{l.stream.Key()}, positionOf(through))
	return l.exec(ctx, "restore the idempotency keys of", cmd, nil)
}
