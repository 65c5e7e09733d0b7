package redislog

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/notice"
)

// restoreBytes limits the records that one script restores.
const restoreBytes = 4 << 20

var errErasedMeanwhile = errors.New("records were erased during the restore")

// RequestRestore asks the archiver to call [CatchUp.RestorePending] in its next cycle.
func (c *CatchUp) RequestRestore(ctx context.Context) error { return c.addRestoreRequests(ctx, 1) }

func (c *CatchUp) addRestoreRequests(ctx context.Context, n int64) error {
	return c.log.exec(ctx, "request pending records of", c.log.evalReady(requestRestoreScript, []string{c.log.stream.Key()}, n), nil)
}

// PendingRestore contains the arguments of [CatchUp.RestorePending].
type PendingRestore struct {
	// In must be ready. Entries above its watermark are left to the consumers.
	In State
	// Requests is [Removals.RestoreRequests].
	Requests int64
	// Fetch reads one record from the archive.
	Fetch func(ctx context.Context, id evtid.ID) (r evtlog.Record, found bool, err error)
	// OnLost is called after pending entries were acknowledged because the archive lacks them.
	OnLost func(notice.Lost)
}

// RestorePending copies archived records into the pending entries whose bodies another Redis client has
// removed. The entries keep their owners and delivery counts. If the call fails or an erasure
// interrupts it, the requests remain for the next call.
func (c *CatchUp) RestorePending(ctx context.Context, r PendingRestore) error {
	groups, err := c.log.Groups().List(ctx)
	if err != nil {
		return err
	}
	for _, g := range groups {
		if !g.HasCatchUp || g.Pending == 0 {
			continue
		}
		err := c.restoreGroup(ctx, g, r)
		if errors.Is(err, errErasedMeanwhile) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return c.addRestoreRequests(ctx, -r.Requests)
}

func (c *CatchUp) restoreGroup(ctx context.Context, g GroupInfo, r PendingRestore) (err error) {
	var missing []evtid.ID
	for page, err := range c.log.Groups().AllPending(ctx, g, maxCount) {
		if err != nil {
			return err
		}
		for _, e := range page {
			if e.Missing && !r.In.Published.Less(e.ID) {
				missing = append(missing, e.ID)
			}
		}
	}
	for len(missing) > 0 {
		missing, err = c.log.Group(g.Name).restoreOldest(ctx, missing, r)
		if err != nil {
			return err
		}
	}
	return nil
}

// restoreOldest restores about restoreBytes of the sorted ids, and returns the others.
func (g *Group) restoreOldest(ctx context.Context, ids []evtid.ID, r PendingRestore) (rest []evtid.ID, err error) {
	erasures, err := g.log.Erasures(ctx)
	if err != nil {
		return nil, err
	}
	args := []any{g.name, erasures}
	for size := 0; len(ids) > 0 && size < restoreBytes; ids = ids[1:] {
		record, found, err := r.Fetch(ctx, ids[0])
		if err != nil {
			return nil, err
		}
		var body []any
		if found {
			body = originalBody(record)
		}
		args = append(append(args, ids[0].Entry(), len(body)), body...)
		size += evtlog.Size(record.Fields)
	}
	keys := append(memberKeys(g.log.stream, g.name), g.log.stream.CatchUpStream(""), ErasuresKey(g.log.stream))
	var done bool
	var acknowledged any
	err = g.log.exec(ctx, "restore pending records of "+g.name, g.log.evalIn(r.In, restorePendingScript, keys, args...), func(reply any) error {
		return scan(reply, &done, &acknowledged)
	})
	if err != nil {
		return nil, err
	}
	if !done {
		return nil, errErasedMeanwhile
	}
	lost, err := entriesOf(acknowledged, false)
	if n := len(lost); n > 0 {
		skipped := SkippedGroup{Group: g.name, Span: Span{After: lost[0].ID.Prev(), To: lost[n-1].ID}, Pending: n}
		r.OnLost(skipped.Lost(g.log.stream, fmt.Sprintf("another Redis client deleted %d of these records while they were pending, and the archive does not contain them", n)))
	}
	return ids, err
}
