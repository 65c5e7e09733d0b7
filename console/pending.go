package console

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// This file lists the pending records of a consumer group: those that were delivered but not yet
// acknowledged. In an ordered group, a failed record blocks the later records of its key.

const (
	// One request reads at most this many pending records, and about this many bytes.
	maxPendingScanned, maxPendingBytes = 20_000, 8 << 20
	// The list shows up to maxFailedRows failed records, followed by up to maxOtherRows records
	// that have neither failed nor are blocked.
	maxFailedRows, maxOtherRows = 100, 10
)

// pendingList is the JSON response that lists a group's pending records.
type pendingList struct {
	Rows []pendingRow `json:"rows"`
	// Read counts the pending records that were read, and Failed those of them that have failed. All is
	// false if the group may have more.
	Read   int  `json:"read"`
	Failed int  `json:"failed"`
	All    bool `json:"all"`
}

type pendingRow struct {
	ID       evtid.ID `json:"id"`
	Key      string   `json:"key"`
	Type     string   `json:"type"`
	Attempts int      `json:"attempts"`
	Failed   bool     `json:"failed"`
	Error    string   `json:"error"`
	// Wait is the time until the next try in milliseconds, or 0 if that is due.
	Wait int64 `json:"wait"`
	// Behind counts the later records of the same key that this record blocks.
	Behind int `json:"behind"`
}

// servePending serves GET pending?stream=cm/feed&group=notify.
func (c *console) servePending(w http.ResponseWriter, r *http.Request, s *stream) {
	list, err := listPending(s.log.Group(r.URL.Query().Get("group")).Pending(r.Context()), time.Now())
	if err != nil {
		reject(w, http.StatusBadGateway, err)
		return
	}
	replyJSON(w, list)
}

// listPending builds the list with the failed records first. Blocked records have no rows, and are
// counted in the row of the record that blocks them.
func listPending(records iter.Seq2[runtime.PendingRecord, error], now time.Time) (pendingList, error) {
	list := pendingList{Rows: []pendingRow{}}
	var others []pendingRow
	behind := map[evtid.ID]int{}
	all, err := scanPending(records, func(p runtime.PendingRecord) bool {
		list.Read++
		switch row := pendingRowOf(p, now); {
		case row.Failed:
			list.Failed++
			if list.Failed <= maxFailedRows {
				list.Rows = append(list.Rows, row)
			}
		case !p.Behind.IsZero():
			behind[p.Behind]++
		case len(others) < maxOtherRows:
			others = append(others, row)
		}
		return true
	})
	for i, row := range list.Rows {
		list.Rows[i].Behind = behind[row.ID]
	}
	list.Rows = append(list.Rows, others...)
	list.All = all
	return list, err
}

func pendingRowOf(p runtime.PendingRecord, now time.Time) pendingRow {
	return pendingRow{
		ID: p.ID, Key: displayText(p.Key()), Type: displayText(p.Type()), Attempts: p.Attempts,
		Failed: !p.FailedAt.IsZero(), Error: p.LastError, Wait: max(p.NextTry.Sub(now).Milliseconds(), 0),
	}
}

// scanPending calls visit for each record until visit returns false or the read budget is spent.
// all reports whether it reached the end of the records.
func scanPending(records iter.Seq2[runtime.PendingRecord, error], visit func(runtime.PendingRecord) bool) (all bool, _ error) {
	read, bytes := 0, 0
	for p, err := range records {
		if err != nil {
			return false, err
		}
		if read == maxPendingScanned || bytes >= maxPendingBytes || !visit(p) {
			return false, nil
		}
		read++
		bytes += evtlog.Size(p.Fields)
	}
	return true, nil
}

// whyPending explains why a group has not finished a record. It returns "" if the record was not
// found among the pending records.
func whyPending(ctx context.Context, g *runtime.Group, id evtid.ID) (why string) {
	_, _ = scanPending(g.Pending(ctx), func(p runtime.PendingRecord) bool { // on error the caller falls back to a less specific text
		switch {
		case p.ID != id:
			return p.Retried || p.ID.Less(id)
		case !p.FailedAt.IsZero():
			why = fmt.Sprintf("pending, attempt %d, last error: %s", p.Attempts, p.LastError)
		case !p.Behind.IsZero():
			why = fmt.Sprintf("pending, blocked by the failed record %s", p.Behind)
		default:
			why = "pending"
		}
		return false
	})
	return why
}
