package console

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/recordjson"
	"github.com/evtlog/evtlog/internal/timearg"
)

const (
	// pageLen is how many records the page shows before it is scrolled.
	pageLen = 40
	// searched is how many records one search reads, and counted how many one range is
	// counted up to.
	searched, counted = 5000, 10_000
	// lettersRead is how many dead letters of a stream are counted, lettersShown how many
	// a group lists.
	lettersRead, lettersShown = 1000, 100
	// brief is how many bytes of a value a list shows.
	brief = 200
)

// record is a record as a list shows it.
type record struct {
	ID      evtid.ID    `json:"id"`
	At      int64       `json:"at"`
	Writer  int         `json:"writer"`
	Source  string      `json:"source"` // "live" or "archive"
	Summary [][2]string `json:"summary"`
}

func recordOf(r evtlog.Record, edge evtid.ID) record {
	out := record{ID: r.ID, At: r.ID.Time().UnixMilli(), Writer: r.ID.Node(), Source: "live", Summary: summary(r)}
	if r.Source == evtlog.Archived || !edge.Less(r.ID) {
		out.Source = "archive"
	}
	return out
}

// text returns the first bytes of s as text, in hexadecimal if they are not UTF-8.
func text(s string) string {
	if !utf8.ValidString(s) {
		return "0x" + hex.EncodeToString([]byte(s[:min(len(s), brief/2)]))
	}
	if len(s) > brief {
		return strings.ToValidUTF8(s[:brief], "") + "…"
	}
	return strings.Clone(s) // s may be a part of a large record
}

// recordsOf returns the records above an id, newest first as they stand.
func recordsOf(newest []record, above, edge evtid.ID) (out []record) {
	for _, r := range newest {
		if !edge.Less(r.ID) {
			r.Source = "archive"
		}
		if above.Less(r.ID) {
			out = append(out, r)
		}
	}
	return out
}

// page is one answer to a question for records, newest first.
type page struct {
	Records []record `json:"records"`
	// Next is the value of before that asks for the next page; "" at the end of the list.
	Next string `json:"next"`
	// Count is how many records fit. More is true if not all were read: a range is
	// counted up to 10,000 records, a search reads 5,000 at a time.
	Count int  `json:"count"`
	More  bool `json:"more"`

	find  string
	edge  evtid.ID
	limit int
	whole bool // count beyond the first page
	read  int
	last  evtid.ID
}

// take takes the next record, and reports whether it wants another one.
func (p *page) take(r evtlog.Record) bool {
	full := len(p.Records) == pageLen
	if full && p.Next == "" {
		p.Next = p.last.String()
	}
	if p.read == p.limit {
		p.More, p.Next = true, p.last.String()
	}
	if p.read == p.limit || full && !p.whole {
		return false
	}
	p.read++
	if !full {
		p.last = r.ID
	}
	if matches(r, p.find) {
		p.Count++
		if !full {
			p.Records = append(p.Records, recordOf(r, p.edge))
		}
	}
	return true
}

// records serves stored records:
//
//	GET records?stream=cm/feed[&from=…&to=…][&before=EVT…][&find=player=mira]
//
// from and to are instants in RFC 3339, both included, as evtlog replay takes them.
func (c *console) records(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	stream := evtlog.StreamName(query.Get("stream"))
	window, err := windowOf(query)
	if err != nil {
		refuse(w, http.StatusBadRequest, err)
		return
	}
	s, edge := c.collector.find(stream)
	if s == nil {
		refuse(w, http.StatusNotFound, notOpen(stream))
		return
	}
	p := page{Records: []record{}, find: query.Get("find"), edge: edge, limit: searched}
	if query.Has("from") && !query.Has("before") {
		p.limit, p.whole = counted, true
	}
	for rec, err := range s.log.Read(r.Context(), window) {
		if err != nil {
			refuse(w, http.StatusBadGateway, err)
			return
		}
		if !p.take(rec) {
			break
		}
	}
	answerJSON(w, p)
}

func notOpen(stream evtlog.StreamName) error {
	return fmt.Errorf("the program has not opened the stream %q", stream)
}

// windowOf reads the bounds of a question.
func windowOf(query url.Values) (w evtlog.Window, err error) {
	if w, err = timearg.Window(query.Get("from"), query.Get("to"), time.Now()); err != nil {
		return w, err
	}
	if before := query.Get("before"); before != "" {
		id, err := evtid.Parse(before)
		if err != nil {
			return w, err
		}
		w.To = id.Prev()
	}
	w.Reverse = true
	return w, w.Check()
}

// record serves one whole record, and what each group did with it.
func (c *console) record(w http.ResponseWriter, r *http.Request) {
	stream := evtlog.StreamName(r.URL.Query().Get("stream"))
	id, err := evtid.Parse(r.URL.Query().Get("id"))
	if err != nil {
		refuse(w, http.StatusBadRequest, err)
		return
	}
	s, _ := c.collector.find(stream)
	if s == nil {
		refuse(w, http.StatusNotFound, notOpen(stream))
		return
	}
	found, err := collectRecords(s.log.Read(r.Context(), evtlog.Window{After: id.Prev(), To: id}))
	if err != nil || len(found) == 0 {
		refuse(w, http.StatusNotFound, errors.Join(fmt.Errorf("%s has no record %s", stream, id), err))
		return
	}
	kept, groups := c.collector.fate(s, id)
	answerJSON(w, struct {
		// JSON is the printed record. It is a string because JavaScript would round its numbers.
		JSON   string      `json:"json"`
		Kept   string      `json:"kept"`
		Groups [][2]string `json:"groups"`
	}{string(recordjson.Append(nil, found[0])), kept, groups})
}

// letter is a dead letter as the page gets it.
type letter struct {
	ID       evtid.ID `json:"id"`
	Origin   string   `json:"origin"`
	Reason   string   `json:"reason"`
	Attempts int      `json:"attempts"`
	At       int64    `json:"at"`
}

// dead serves the newest dead letters of a group: GET dead?stream=cm/feed&group=notify
func (c *console) dead(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	letters := []letter{}
	for _, l := range c.collector.deadLetters(groupKey{evtlog.StreamName(query.Get("stream")), query.Get("group")}) {
		if len(letters) < lettersShown {
			letters = append(letters, letter{l.ID, l.Origin.String(), text(l.Reason), l.Attempts, l.ID.Time().UnixMilli()})
		}
	}
	answerJSON(w, letters)
}

func answerJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(v)
}

func refuse(w http.ResponseWriter, status int, err error) { http.Error(w, err.Error(), status) }
