package archiver

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

// acceptRemovals deals with the records that other Redis clients have removed, and reports those that may
// not have been archived. It must directly precede the trim, which destroys the evidence of their IDs.
func (w *worker) acceptRemovals(ctx context.Context) (restoreRequests int64, err error) {
	removed, err := w.log.AcceptRemovals(ctx, w.state)
	if err != nil {
		return 0, restartIfOutdated(err)
	}
	if removed.Entries > 0 {
		w.CatchUp.Notify()
	}
	if !removed.Empty() {
		w.reportLost(notice.Lost{
			Stream: w.cfg.Stream, After: removed.After, To: removed.To, Uncertain: true,
			Reason: fmt.Sprintf("another Redis client removed %d records, possibly before they were archived; use evtlog's retention instead of MAXLEN, XTRIM, XDEL, XDELEX and XACKDEL", removed.Entries),
		})
	}
	return removed.RestoreRequests, nil
}

// restorePending copies the pending records that other Redis clients have removed back from the archive.
func (w *worker) restorePending(ctx context.Context, requests int64) error {
	if requests == 0 {
		return nil
	}
	defer w.CatchUp.Notify() // the restore drops the unread records of catch-up streams
	return restartIfOutdated(w.log.CatchUp().RestorePending(ctx, redislog.PendingRestore{
		In: w.state, Requests: requests, Fetch: tier.Fetcher(w.arch, w.cfg.Stream),
		OnLost: w.reportLost,
	}))
}
