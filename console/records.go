package console

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/tidwall/gjson"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// pageLen is the maximum number of records in one response.
	pageLen = 40
	// maxDeadLettersScanned limits the dead letters read, including retried and dropped ones.
	maxDeadLettersScanned = 10_000
	// Limits on the open dead letters that are counted per stream and listed per group.
	maxDeadLettersCounted, maxDeadLetterRows = 1000, 100
	// maxValueBytes is the length at which values are truncated in lists.
	maxValueBytes = 200
)

// record is the JSON form of one row in a list of records.
type record struct {
	ID      evtid.ID    `json:"id"`
	At      int64       `json:"at"`
	Writer  int         `json:"writer"`
	Key     string      `json:"key,omitempty"`
	Type    string      `json:"type,omitempty"`
	Summary [][2]string `json:"summary"`
}

func recordOf(r evtlog.Record) record {
	return record{ID: r.ID, At: r.ID.UnixMilli(), Writer: r.ID.Node(), Key: displayText(r.Key()), Type: displayText(r.Type()), Summary: summary(r)}
}

// displayText truncates s for display. It uses hexadecimal if s is not valid UTF-8.
func displayText(s string) string {
	if !utf8.ValidString(s) {
		return "0x" + hex.EncodeToString([]byte(s[:min(len(s), maxValueBytes/2)]))
	}
	if len(s) > maxValueBytes {
		return strings.ToValidUTF8(s[:maxValueBytes], "") + "…"
	}
	return strings.Clone(s) // do not keep a large record in memory through a substring
}

// recordsAfter returns the rows whose ID is greater than above, in their original order.
func recordsAfter(newest []record, above evtid.ID) (out []record) {
	for _, r := range newest {
		if above.Less(r.ID) {
			out = append(out, r)
		}
	}
	return out
}

// page is one reply to a request for records, newest first.
type page struct {
	Records []record `json:"records"`
	// Read counts the records that were compared with the search. Reached is the time of the oldest.
	Read    int   `json:"read"`
	Reached int64 `json:"reached"`
	// Next is the "before" parameter for the next page, or "" at the end of the list.
	Next string `json:"next"`
	// Gaps describes the ranges of missing records that were skipped.
	Gaps []string `json:"gaps,omitempty"`
}

// readPage reads until the page is full, or the scan has used its budget.
func readPage(ctx context.Context, scan *scan, w evtlog.Window, find string) (page, error) {
	p, last := page{Records: []record{}}, evtid.ID{}
	for r, err := range scan.read(ctx, w) {
		if err != nil && p.Read == 0 {
			return p, err
		}
		if err != nil {
			// Return the partial page. If the error persists, the next request reports it.
			p.Next = last.String()
			break
		}
		if len(p.Records) == pageLen {
			p.Next = last.String()
			break
		}
		p.Read++
		p.Reached = r.ID.UnixMilli()
		last = r.ID
		if matches(r, find) {
			p.Records = append(p.Records, recordOf(r))
		}
	}
	p.Gaps = scan.gaps
	return p, nil
}

// serveRecords serves stored records:
//
//	GET records?stream=cm/feed[&from=…&to=…][&key=m7][&before=EVT…][&find=player=mira]
//
// from and to are both included, as evtlog replay takes them.
func (c *console) serveRecords(w http.ResponseWriter, r *http.Request, s *stream) {
	window, err := parseWindow(r.URL.Query())
	if err != nil {
		reject(w, http.StatusBadRequest, err)
		return
	}
	scan := newScan(s.log)
	if query := r.URL.Query(); query.Has("key") {
		if err := evtlog.CheckKey(query.Get("key")); err != nil {
			reject(w, http.StatusBadRequest, err)
			return
		}
		scan.log = s.log.Key(query.Get("key"))
	}
	p, err := readPage(r.Context(), scan, window, r.URL.Query().Get("find"))
	if err != nil {
		reject(w, http.StatusBadGateway, err)
		return
	}
	replyJSON(w, p)
}

func notOpen(stream evtlog.StreamName) error {
	return fmt.Errorf("stream %q is not open in this process", stream)
}

// parseWindow parses the from, to and before parameters.
func parseWindow(query url.Values) (w evtlog.Window, err error) {
	w, err = timearg.Window(query.Get("from"), query.Get("to"), time.Now())
	if err != nil {
		return w, err
	}
	if before := query.Get("before"); before != "" {
		id, err := evtid.Parse(before)
		if err != nil {
			return w, err
		}
		w.To = id.Prev()
	}
	return w, w.Check()
}

// deadLetterRow is the JSON form of a dead letter.
type deadLetterRow struct {
	ID       evtid.ID `json:"id"`
	Origin   string   `json:"origin"`
	Key      string   `json:"key"`
	Reason   string   `json:"reason"`
	Attempts int      `json:"attempts"`
	At       int64    `json:"at"`
}

// serveDeadLetters serves the newest dead letters of a group: GET dead?stream=cm/feed&group=notify
func (c *console) serveDeadLetters(w http.ResponseWriter, r *http.Request, s *stream) {
	open, _, err := readOpenDeadLetters(r.Context(), s.log)
	if err != nil {
		reject(w, http.StatusBadGateway, err)
		return
	}
	group, letters := r.URL.Query().Get("group"), []deadLetterRow{}
	for _, l := range open {
		if l.Group == group && len(letters) < maxDeadLetterRows {
			letters = append(letters, deadLetterRow{l.ID, l.Origin.String(), displayText(evtlog.Record{Fields: l.Fields}.Key()), displayText(l.Reason), l.Attempts, l.ID.Time().UnixMilli()})
		}
	}
	replyJSON(w, letters)
}

func replyJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(v)
}

func reject(w http.ResponseWriter, status int, err error) { http.Error(w, err.Error(), status) }

// recordDetail is the JSON form of a complete record, with the storage tiers that hold the record
// and its outcome in each consumer group.
type recordDetail struct {
	// JSON is the printed record. It is a string because JavaScript would round its numbers.
	JSON   string      `json:"json"`
	Key    string      `json:"key"`
	Kept   string      `json:"kept"`
	Groups [][2]string `json:"groups"`
}

// serveRecord serves GET record?stream=cm/feed&id=EVT….
func (c *console) serveRecord(w http.ResponseWriter, r *http.Request, s *stream) {
	ctx := r.Context()
	id, err := evtid.Parse(r.URL.Query().Get("id"))
	if err != nil {
		reject(w, http.StatusBadRequest, err)
		return
	}
	found, err := collectRecords(s.log.Read(ctx, evtlog.Window{After: id.Prev(), To: id, Reverse: true, Limit: 1}))
	if err != nil && !errors.Is(err, evtlog.ErrGap) {
		reject(w, http.StatusBadGateway, err)
		return
	}
	if len(found) == 0 {
		reject(w, http.StatusNotFound, errors.Join(fmt.Errorf("record %s not found in stream %s", id, s.name), err))
		return
	}
	replyJSON(w, recordDetail{
		JSON: string(recordjson.Append(nil, found[0])), Key: found[0].Key(),
		Kept: measureExtents(ctx, s.log).tierNames(id), Groups: outcomes(ctx, s.log, id),
	})
}

// outcomes returns the name of each group and what the group did with the record. It reads the dead
// letters after the positions, so that a record dead-lettered in between is not reported as
// handled.
func outcomes(ctx context.Context, log *runtime.Stream, id evtid.ID) (groups [][2]string) {
	lags, err := log.Admin().Lags(ctx)
	if err != nil {
		return [][2]string{{"unknown", err.Error()}}
	}
	letters, all := deadLettersOf(ctx, log, id)
	for _, lag := range lags {
		state := outcome(id, lag, letters[lag.Group], all)
		if lag.Pending > 0 && !id.Less(lag.Oldest) && !lag.Position.Less(id) {
			state = cmp.Or(whyPending(ctx, log.Group(lag.Group), id), state)
		}
		groups = append(groups, [2]string{lag.Group, state})
	}
	return groups
}

// deadLettersOf returns the newest dead letter of a record in each group. all is false if there may be more.
func deadLettersOf(ctx context.Context, log *runtime.Stream, id evtid.ID) (letters map[string]*runtime.DeadLetter, all bool) {
	const clockSkew = time.Hour // apart from clock skew, a dead letter is newer than its record
	letters, read := map[string]*runtime.DeadLetter{}, 0
	for l, err := range log.Admin().DeadLetters(ctx) {
		read++
		if err != nil {
			return letters, false
		}
		if read > maxDeadLettersScanned {
			return letters, false
		}
		if l.Origin == id && letters[l.Group] == nil {
			letters[l.Group] = &l
		}
		if id.Time().Sub(l.ID.Time()) > clockSkew {
			return letters, true
		}
	}
	dead, err := log.Dead().Admin().Info(ctx)
	if err != nil {
		return letters, false
	}
	neverTrimmed := dead.Appended <= dead.Length
	return letters, log.Admin().Archive() != nil || neverTrimmed
}

// outcome describes what a group did with a record. Redis stores a group's position but not its
// acknowledgements, so a handled record cannot be distinguished from one that a seek skipped.
func outcome(id evtid.ID, lag runtime.Lag, letter *runtime.DeadLetter, allLetters bool) string {
	switch {
	case letter != nil && letter.Dropped:
		return "dead letter, dropped: " + displayText(letter.Reason)
	case letter != nil && letter.Done():
		return "dead letter, retried: " + displayText(letter.Reason)
	case letter != nil:
		return "dead letter: " + displayText(letter.Reason)
	case !lag.Exact && lag.Records == 0:
		return "unknown: " + lag.Why
	case lag.Position.Less(id) && lag.Delay > 0:
		return "not delivered yet, due " + lag.Delay.String() + " after it was appended"
	case lag.Position.Less(id):
		return "not delivered yet"
	case lag.MissedAfter.Less(id) && !lag.MissedTo.Less(id):
		return "possibly missed: trimmed from Redis while only other Redis clients used the group"
	case id == lag.Oldest:
		return "pending"
	case lag.Pending > 0 && lag.Oldest.Less(id):
		return "delivered, possibly still pending"
	case !allLetters:
		return "handled, skipped or dead-lettered (not all dead letters could be checked)"
	}
	return "handled, unless the group started or was moved past this record"
}

// A list shows at most summaryLen values of an event, from its first summaryDepth levels.
const summaryLen, summaryDepth = 12, 4

// summary returns the name-value pairs to display for a record: first the values of its JSON event,
// named by their search paths, then its other fields. It omits the key and type, which have their
// own columns.
func summary(r evtlog.Record) [][2]string {
	event, fields := recordjson.CutEvent(r.Fields)
	for _, name := range []string{evtlog.KeyField, evtlog.TypeField} {
		if i := slices.IndexFunc(fields, func(f evtlog.Field) bool { return f.Name == name }); i >= 0 {
			fields = slices.Concat(fields[:i], fields[i+1:])
		}
	}
	if event != "" {
		values := appendValues(nil, "", gjson.Parse(event), summaryDepth)
		if len(values) == 0 {
			values = append(values, evtlog.F(evtlog.DataField, event))
		}
		fields = append(values, fields...)
	}
	fields = fields[:min(len(fields), 2*summaryLen)] // room for headers behind the values of an event
	pairs := make([][2]string, len(fields))
	for i, f := range fields {
		pairs[i] = [2]string{displayText(f.Name), displayText(f.Value)}
	}
	return pairs
}

// appendValues appends the members of an object, those of nested objects last.
func appendValues(values []evtlog.Field, prefix string, object gjson.Result, depth int) []evtlog.Field {
	if !object.IsObject() {
		return values
	}
	for _, nested := range []bool{false, true} {
		for name, value := range object.ForEach {
			switch path := prefix + gjson.Escape(name.Str); {
			case len(values) == summaryLen:
				return values
			case nested != (value.IsObject() && depth > 1):
			case nested:
				values = appendValues(values, displayText(path)+".", value, depth-1)
			default:
				values = append(values, evtlog.F(path, valueText(value)))
			}
		}
	}
	return values
}

// valueText returns a string without its quotes, and any other value as it is stored.
func valueText(value gjson.Result) string {
	if value.Type == gjson.String {
		return value.Str
	}
	return value.Raw
}

// matches reports whether a record matches a search. "customer.tier=gold" matches if a field, or a
// path in the JSON event, has that name and value. A search also matches any substring of a field
// value, and the record's ID.
func matches(r evtlog.Record, find string) bool {
	name, value, exact := strings.Cut(find, "=")
	for _, f := range r.Fields {
		if exact && f.Name == name && f.Value == value || strings.Contains(f.Value, find) {
			return true
		}
	}
	if event, ok := r.Get(evtlog.DataField); ok && exact {
		return hasValue(event, name, value)
	}
	return find == "" || r.ID.String() == find
}

// pathEscaper escapes gjson's modifiers and multipaths, with which a short path can build a huge value.
var pathEscaper = strings.NewReplacer(`\\`, `\\`, `\@`, `\@`, `\[`, `\[`, `\{`, `\{`, `@`, `\@`, `[`, `\[`, `{`, `\{`)

// hasValue reports whether a gjson path leads to the value, or to an array that has it.
func hasValue(event, path, value string) bool {
	equal := func(r gjson.Result) bool { return r.Exists() && valueText(r) == value }
	found := gjson.Get(event, pathEscaper.Replace(path))
	return equal(found) || found.IsArray() && slices.ContainsFunc(found.Array(), equal)
}
