package httplog

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/timearg"
	"github.com/evtlog/evtlog/runtime"
)

// narrow applies the parameters from and to. from replaces only the beginning of the log,
// because a client that continues repeats its URL with the offset that it has reached.
func (q *request) narrow(query url.Values) error {
	if query.Get("to") != "" && query.Get("live") != "" {
		return badRequest("a live read has no end; leave out to or live")
	}
	// The + of a time zone arrives as a space unless the client has escaped it.
	get := func(name string) string { return strings.ReplaceAll(query.Get(name), " ", "+") }
	from := get("from")
	if q.from != (position{}) {
		from = ""
	}
	window, err := timearg.Window(from, get("to"), time.Now().UTC())
	if err != nil {
		return badRequest("%w", err)
	}
	if q.to = window.To; window.After.IsZero() {
		return nil
	}
	end, err := q.stream.Admin().End(q.r.Context())
	if q.from.after = window.After; end.Less(window.After) {
		q.from.after = end // a later offset would be rejected as beyond the end
	}
	return err
}

// through cuts a page after the id to, unless that is zero. A page that reaches to is up to date.
func through(page runtime.Page, to evtid.ID) runtime.Page {
	n, found := slices.BinarySearchFunc(page.Records, to, func(r evtlog.Record, id evtid.ID) int { return r.ID.Compare(id) })
	if to.IsZero() || n == len(page.Records) {
		return page
	}
	if found {
		n++
	}
	return runtime.Page{Records: page.Records[:n], UpToDate: true}
}
