package redislog

import (
	"context"
	"crypto/rand"
	"errors"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
)

// This file contains the writes with which package recovery rolls back a stream that has diverged
// from its archive. They work at Redis's memory limit, and return [evtlog.ErrRecovering] if the
// given epoch has ended.

var (
	divergeScript = script("diverge")
	undoScript    = script("undo")
)

// Diverge begins a new epoch in the phase [Diverged], and raises the stream's last ID and the trim
// mark to the archive's watermark w. skipped lists the groups of other Redis clients, which may miss
// the records between the two watermarks.
//
// Diverge also forgets which entries other Redis clients have removed so far, for example with XTRIM, so
// that [Log.AcceptRemovals] does not report them. If keepRemovals is true, those removals are still
// reported.
func (e *Epoch) Diverge(ctx context.Context, in State, w evtid.ID, keepRemovals bool) (next State, skipped []string, err error) {
	next = in
	next.Phase, next.Epoch = Diverged, rand.Text()
	next.Trimmed, next.RolledBack = evtid.Later(in.Trimmed, w), w
	keys := []string{e.log.stream.Key(), e.log.stream.Archived(), TrimMarkKey(e.log.stream)}
	cmd := e.log.evalIn(in, divergeScript, keys,
		textOf(in.Published), positionOf(in.Published), positionOf(w), next.Epoch, e.log.stream.CatchUpStream(""), missedPrefix(e.log.stream), keepRemovals)
	skipped, err = query(ctx, e.log, "roll back", cmd, redis.Strings)
	return next, skipped, err
}

// Undone describes the records that [Epoch.Undo] has deleted. The span can also contain plain
// appends, which remain.
type Undone struct {
	Span
	Records int
}

// Undo reverts the idempotency keys of the atomic appends above the published
// watermark, deletes their records above the archive's watermark w, and drops the key index. The
// result is valid even after an error.
func (e *Epoch) Undo(ctx context.Context, in State, w evtid.ID) (undone Undone, err error) {
	keys := []string{e.log.stream.Key(), UndoKey(e.log.stream), IndexKey(e.log.stream), LastIDsKey(e.log.stream)}
	cmd := e.log.evalIn(in, undoScript, keys, positionOf(in.Published), positionOf(w))
	for again := true; again; {
		reply, err := query(ctx, e.log, "undo atomic appends to", cmd, redis.Values)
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
